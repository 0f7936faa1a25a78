#!/bin/sh
# Compiles the *.bpf.c files to objects of those names, which are committed beside them, or into the folder named.
# Needs clang-14 (Debian 12, Ubuntu 22.04 and 24.04): other major versions generate different code.
set -eu
out=$(realpath "${1:-$(dirname "$0")}")
cd "$(dirname "$0")"
for program in vip mesh reply; do
    # No paths of this machine in the object.
    clang-14 -target bpf -mcpu=v3 -O2 -g -Wall -Wextra -Werror -ffile-prefix-map="$PWD"=. -fdebug-compilation-dir=. \
        -c "$program.bpf.c" -o "$out/$program.bpf.o"
done
