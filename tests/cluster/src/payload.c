/*
 * Payloads of any length there and back, by TCP and by UDP.
 *
 * Without arguments it serves port 80: what came is sent back. `payload ADDRESS PORT BYTES` sends so many bytes in one TCP
 * connection, then a short datagram and one of so many bytes from one socket, and says what came back.
 */
#include <errno.h>
#include <netdb.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <unistd.h>

/* A datagram of a connected socket is told to be too long, or lost, before the sender knows better. */
enum { STREAM_BYTES = 10000000, TRIES = 4 };

static char bytes[65536];

static void leave(int signal) {
    (void)signal;
    _exit(0);
}

/* Opens a socket for either family: to serve where no address is given. */
static int open_socket(const char *address, const char *port, int kind) {
    struct addrinfo *found, wish = {.ai_socktype = kind, .ai_flags = AI_PASSIVE | AI_NUMERICSERV};
    struct timeval patience = {.tv_usec = 400000};
    int one = 1, made;

    wish.ai_family = address ? AF_UNSPEC : AF_INET6;
    if (getaddrinfo(address, port, &wish, &found))
        return -1;
    made = socket(found->ai_family, kind, 0);
    if (!address) {
        setsockopt(made, SOL_SOCKET, SO_REUSEADDR, &one, sizeof one);
        return bind(made, found->ai_addr, found->ai_addrlen) ? -1 : made;
    }
    if (kind == SOCK_STREAM)
        patience.tv_sec = 8;
    setsockopt(made, SOL_SOCKET, SO_RCVTIMEO, &patience, sizeof patience);
    setsockopt(made, SOL_SOCKET, SO_SNDTIMEO, &patience, sizeof patience);
    return connect(made, found->ai_addr, found->ai_addrlen) ? -1 : made;
}

/* Sends so many bytes; how many went. */
static long pour(int to, long count) {
    long sent = 0, size;

    while (sent < count) {
        size = write(to, bytes, count - sent < (long)sizeof bytes ? count - sent : (long)sizeof bytes);
        if (size <= 0)
            break;
        sent += size;
    }
    shutdown(to, SHUT_WR);
    return sent;
}

static long drain(int from) {
    long count = 0, size;

    while ((size = read(from, bytes, sizeof bytes)) > 0)
        count += size;
    return count;
}

static int serve(void) {
    int stream = open_socket(NULL, "80", SOCK_STREAM), datagrams = open_socket(NULL, "80", SOCK_DGRAM);
    struct pollfd ready[] = {{.fd = stream, .events = POLLIN}, {.fd = datagrams, .events = POLLIN}};

    if (stream < 0 || datagrams < 0 || listen(stream, 16)) {
        perror("port 80");
        return 1;
    }
    while (poll(ready, 2, -1) > 0) {
        struct sockaddr_storage peer;
        socklen_t size = sizeof peer;

        if (ready[0].revents) {
            int client = accept(stream, NULL, NULL);
            pour(client, drain(client));
            close(client);
        }
        if (ready[1].revents) {
            ssize_t length = recvfrom(datagrams, bytes, sizeof bytes, 0, (struct sockaddr *)&peer, &size);
            if (length > 0)
                sendto(datagrams, bytes, length, 0, (struct sockaddr *)&peer, size);
        }
    }
    return 1;
}

/* Sends one datagram until it comes back; its length then. */
static long bounce(int to, long length) {
    for (int tries = 0; tries < TRIES; tries++)
        if (write(to, bytes, length) == length && read(to, bytes, sizeof bytes) == length)
            return length;
    return 0;
}

int main(int count, char **arguments) {
    long length;
    int stream, datagrams;

    signal(SIGTERM, leave);
    signal(SIGPIPE, SIG_IGN);
    if (count != 4)
        return serve();
    length = atol(arguments[3]);
    stream = open_socket(arguments[1], arguments[2], SOCK_STREAM);
    datagrams = open_socket(arguments[1], arguments[2], SOCK_DGRAM);
    printf("stream %ld ", pour(stream, STREAM_BYTES) == STREAM_BYTES ? drain(stream) : 0);
    printf("short %ld ", bounce(datagrams, 10));
    printf("long %ld\n", bounce(datagrams, length));
    return 0;
}
