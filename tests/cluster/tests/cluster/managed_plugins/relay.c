// A managed plugin that relays each connection to the socket that its argument names. The server finds the plugin's
// mount namespace through the connection's credentials.
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

static void quit(int number) {
    (void)number;
    _exit(0);
}

static void relay(int client, const char *path) {
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    strncpy(address.sun_path, path, sizeof address.sun_path - 1);
    int server = socket(AF_UNIX, SOCK_STREAM, 0);
    if (connect(server, (struct sockaddr *)&address, sizeof address)) return;
    struct pollfd ends[2] = {{.fd = client, .events = POLLIN}, {.fd = server, .events = POLLIN}};
    char buffer[4096];
    while (poll(ends, 2, -1) > 0) {
        int from = ends[0].revents ? 0 : 1;
        ssize_t count = read(ends[from].fd, buffer, sizeof buffer);
        if (count <= 0 || write(ends[1 - from].fd, buffer, count) != count) return;
    }
}

int main(int count, char **arguments) {
    if (count < 2) return 2;
    signal(SIGTERM, quit);
    signal(SIGCHLD, SIG_IGN);
    struct sockaddr_un address = {AF_UNIX, "/run/docker/plugins/csi.sock"};
    int listener = socket(AF_UNIX, SOCK_STREAM, 0);
    if (bind(listener, (struct sockaddr *)&address, sizeof address) || listen(listener, 16)) return perror("listen"), 1;
    for (int connection; (connection = accept(listener, NULL, NULL)) >= 0; close(connection))
        if (fork() == 0) return relay(connection, arguments[1]), 0;
    return 1;
}
