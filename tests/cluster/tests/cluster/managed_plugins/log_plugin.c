// A mock log plugin. It appends the entries of every stream, still encoded, to the file $OUTPUT.
// With the argument "fail" it exits at once, and with "deaf" it never listens.
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

static void quit(int number) {
    (void)number;
    _exit(0);
}

static void copy_stream(const char *path) {
    int in = open(path, O_RDONLY), out = open(getenv("OUTPUT"), O_WRONLY | O_APPEND | O_CREAT, 0644);
    char buffer[4096];
    for (ssize_t count; (count = read(in, buffer, sizeof buffer)) > 0;)
        if (write(out, buffer, count) != count) return;
}

static void serve(int connection) {
    FILE *in = fdopen(connection, "r");
    char first[256] = "", line[256], body[65536] = "", path[256];
    size_t length = 0;
    if (!fgets(first, sizeof first, in)) return;
    while (fgets(line, sizeof line, in) && line[0] != '\r')
        if (!strncasecmp(line, "content-length:", 15)) length = atoi(line + 15);
    if (length >= sizeof body || fread(body, 1, length, in) != length) return;
    dprintf(connection, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\n{}");
    fclose(in);
    char *file = strstr(body, "\"File\":");
    if (strstr(first, "StartLogging") && file && sscanf(file, "\"File\":\"%255[^\"]", path) == 1) copy_stream(path);
}

int main(int count, char **arguments) {
    signal(SIGTERM, quit);
    signal(SIGCHLD, SIG_IGN);
    if (count > 1 && !strcmp(arguments[1], "fail")) return puts("no licence key"), 3;
    if (count > 1 && !strcmp(arguments[1], "deaf")) pause();
    struct sockaddr_un address = {AF_UNIX, "/run/docker/plugins/log.sock"};
    int listener = socket(AF_UNIX, SOCK_STREAM, 0);
    if (bind(listener, (struct sockaddr *)&address, sizeof address) || listen(listener, 16)) return perror("listen"), 1;
    for (int connection; (connection = accept(listener, NULL, NULL)) >= 0; close(connection))
        if (fork() == 0) return serve(connection), 0;
    return 1;
}
