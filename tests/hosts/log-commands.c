/* Listed in a host's /etc/ld.so.preload, this appends the command line of every program that starts to a file. */
#include <stdio.h>

/* glibc passes main's arguments to a constructor. */
__attribute__((constructor)) static void log_command(int count, char **words) {
    FILE *log = fopen("/var/log/commands", "ae");
    if (!log)
        return;
    for (int i = 0; i < count; i++)
        fprintf(log, "%s%c", words[i], i + 1 < count ? ' ' : '\n');
    fclose(log);
}
