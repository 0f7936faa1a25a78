/* An HTTP server for load tests. Each response takes 20 ms, and ERROR_PERCENT of them, at random, have status 500. */
#include <netinet/in.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* Answers the requests of one connection. They must have no body. */
static void serve(int client) {
    const char *percent = getenv("ERROR_PERCENT");
    const char *version = getenv("VERSION");
    FILE *requests = fdopen(client, "r");
    char body[64], line[4096];
    long seed;

    if (!requests || getentropy(&seed, sizeof seed))
        return;
    srand48(seed);
    snprintf(body, sizeof body, "api, version %s\n", version ? version : "-");
    while (fgets(line, sizeof line, requests)) {
        if (strcmp(line, "\r\n"))
            continue;
        usleep(20000);
        int fails = percent && drand48() * 100 < atof(percent);
        const char *status = fails ? "500 Internal Server Error" : "200 OK";
        dprintf(client, "HTTP/1.1 %s\r\nContent-Length: %zu\r\n\r\n%s", status, strlen(body), body);
    }
}

int main(void) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(80)};
    int listener = socket(AF_INET, SOCK_STREAM, 0);

    if (bind(listener, (struct sockaddr *)&address, sizeof address) || listen(listener, 512)) {
        perror("port 80");
        return 1;
    }
    signal(SIGCHLD, SIG_IGN);
    for (;;) {
        int client = accept(listener, NULL, NULL);
        if (client < 0)
            continue;
        if (fork() == 0) {
            serve(client);
            return 0;
        }
        close(client);
    }
}
