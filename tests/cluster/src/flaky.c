/* An HTTP server on port 80 that responds with $VERSION after $DELAY_MS. A random $ERROR_PERCENT get status 500. */
#include <netinet/in.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>
#include <unistd.h>

static void leave(int signal) {
    (void)signal;
    _exit(0);
}

static double setting(const char *name) {
    return getenv(name) ? atof(getenv(name)) : 0;
}

static void *respond(void *argument) {
    int client = (long)argument;
    const char *version = getenv("VERSION");
    char request[2048];
    unsigned draw;

    if (read(client, request, sizeof request) > 0 && getrandom(&draw, sizeof draw, 0) > 0) {
        const char *status = draw % 10000 < setting("ERROR_PERCENT") * 100 ? "500 Internal Server Error" : "200 OK";
        poll(NULL, 0, setting("DELAY_MS"));
        dprintf(client, "HTTP/1.1 %s\r\nContent-Length: %zu\r\nConnection: close\r\n\r\n%s\n", status,
                strlen(version) + 1, version);
    }
    close(client);
    return NULL;
}

int main(void) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(80)};
    int listener = socket(AF_INET, SOCK_STREAM, 0);

    signal(SIGTERM, leave);
    signal(SIGPIPE, SIG_IGN);
    if (bind(listener, (struct sockaddr *)&address, sizeof address) || listen(listener, 512)) {
        perror("port 80");
        return 1;
    }
    for (;;) {
        pthread_t thread;
        long client = accept(listener, NULL, NULL);
        if (client >= 0 && pthread_create(&thread, NULL, respond, (void *)client) == 0)
            pthread_detach(thread);
    }
}
