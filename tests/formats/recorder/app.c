/* The only file of the fixture image, built without libc to keep it small (x86-64).
 *
 * Prints a line on each stream, then the secret `key` if it has one. With an argument it exits with that
 * one-digit code. Without one it runs until it is killed. */
#include <sys/syscall.h>

static long call(long number, long a, long b, long c) {
    __asm__ volatile("syscall" : "+a"(number) : "D"(a), "S"(b), "d"(c) : "rcx", "r11", "memory");
    return number;
}

/* At process entry the stack holds argc, then argv. */
void start(long *stack) {
    char secret[64];
    call(SYS_write, 1, (long)"hello\n", 6);
    call(SYS_write, 2, (long)"warning\n", 8);
    long length = call(SYS_read, call(SYS_open, (long)"/run/secrets/key", 0, 0), (long)secret, sizeof secret);
    if (length > 0)
        call(SYS_write, 1, (long)secret, length);
    if (stack[0] > 1)
        call(SYS_exit, *(char *)stack[2] - '0', 0, 0);
    for (;;)
        call(SYS_pause, 0, 0, 0);
}

__asm__(".globl _start\n_start: mov %rsp, %rdi\ncall start");
