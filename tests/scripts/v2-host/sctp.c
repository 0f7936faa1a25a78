// Listens on a port of SCTP, calls it at the address that is given, and prints what came through.
#include <arpa/inet.h>
#include <err.h>
#include <stdio.h>
#include <unistd.h>

int main(int count, char **words) {
    struct sockaddr_in at = {.sin_family = AF_INET, .sin_port = htons(91)};
    int server = socket(AF_INET, SOCK_STREAM, IPPROTO_SCTP), client = socket(AF_INET, SOCK_STREAM, IPPROTO_SCTP);
    char heard[6] = "";
    alarm(30);
    if (bind(server, (struct sockaddr *)&at, sizeof at) || listen(server, 1))
        err(1, "listen");
    if (count != 2 || inet_pton(AF_INET, words[1], &at.sin_addr) != 1)
        errx(2, "usage: sctp ADDRESS");
    if (connect(client, (struct sockaddr *)&at, sizeof at))
        err(1, "connect");
    if (write(client, "hello", 5) < 0 || read(accept(server, NULL, NULL), heard, 5) < 0)
        err(1, "speak");
    return puts(heard) < 0;
}
