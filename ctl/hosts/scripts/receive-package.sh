# shellcheck shell=sh
# Receives a package, unpacks it into a temporary directory, and checks that its programs run on this host. The
# directory gets the entries `package`, `files` and `bin`, and is removed when stdin ends.
#
# Input: the package on stdin. SIZE is its length in bytes, DIGEST its SHA-256, and FORMAT is deb, rpm or tar.gz.
# Output: the directory's path, once it is complete.

directory=$(mktemp -d /var/tmp/shoal.XXXXXXXXXX)
trap 'rm -rf "$directory"' EXIT
trap exit HUP INT PIPE TERM
install -m 700 /dev/null "$directory/test"
if [ ! -x "$directory/test" ]; then
    # The file system is mounted noexec.
    rm -r "$directory"
    directory=$(mktemp -d /var/lib/shoal.XXXXXXXXXX)
fi
cd "$directory" || exit
head -c "$SIZE" >package
echo "$DIGEST  package" | sha256sum -c >&2
mkdir files
case $FORMAT in
deb) dpkg-deb -x package files && ln -s files/usr/bin bin ;;
rpm) rpm2archive - <package | tar -xz -C files && ln -s files/usr/bin bin ;;
*) tar -xzf package -C files --strip-components=1 && ln -s files/bin bin ;;
esac
# The running keeper would hide a broken runtime until the next boot.
for program in shoald shoal shoal-runtime; do
    "bin/$program" --version >&2 || { echo "its $program does not run" >&2; exit 1; }
done
echo "$directory"
cat
