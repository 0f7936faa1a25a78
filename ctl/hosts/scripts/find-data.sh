# shellcheck shell=sh
# Finds the paths that have files on this host's own disks.
#
# Input: SERVICE:PATH on each line of stdin. A template in the path, such as {{.Task.Slot}}, matches any text.
# Output: SERVICE:PATH for each path that has files, and ?SERVICE:PATH for each on a network file system or a tmpfs.

report_if_used() {
    [ -d "$1" ] || [ -f "$1" ] || return 0
    case $(stat -f -c %T -- "$1") in
    nfs* | cifs | smb* | ceph | tmpfs)
        printf '?%s:%s\n' "$service" "$1"
        return 0
        ;;
    proc | sysfs | cgroup* | devpts) return 0 ;;
    esac
    if [ -n "$(find -H "$1" -type f -print -quit)" ]; then printf '%s:%s\n' "$service" "$1"; fi
}

# A pattern must not be split at its spaces.
IFS=
while read -r line; do
    service=${line%%:*}
    path=${line#*:}
    case $path in
    *'{{'*)
        pattern=$(printf '%s\n' "$path" | sed 's/{{[^}]*}}/*/g')
        for match in $pattern; do report_if_used "$match"; done
        ;;
    *) report_if_used "$path" ;;
    esac
done
