# shellcheck shell=sh
# Finds the paths that have files on this host's own disks.
#
# Input: one path on each line of stdin.
# Output: those of the paths, one on each line.

while IFS= read -r path; do
    [ -e "$path" ] || continue
    case $(stat -f -c %T -- "$path") in
    nfs* | cifs | smb* | ceph | tmpfs | proc | sysfs | cgroup* | devpts) continue ;;
    esac
    if [ -n "$(find -H "$path" -type f -print -quit)" ]; then printf '%s\n' "$path"; fi
done
