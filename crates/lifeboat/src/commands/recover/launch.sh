# Starts a session from a binary with the SHA-256 $digest, after receiving its $bytes if necessary.
# The shell reads this from its standard input, so it must never reach the end: it would then run
# the rest of an upload as commands.
PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/opt/bin
export PATH
umask 022
cd /
backups=$(readlink -f "$backups" || echo "$backups")
# Succeeds if only root can change the resolved path $1. Pods can write to the backup directory.
is_protected() {
    case $1/ in "$backups"/*) return 1 ;; esac
    part=$1
    while [ -n "$(find "$part" -maxdepth 0 -user 0 ! -perm -020 ! -perm -002)" ]; do
        [ "$part" != / ] || return 0
        part=$(dirname "$part")
    done
    return 1
}
has_digest() {
    [ "$(sha256sum < "$1")" = "$digest  -" ]
}
start_if_valid() {
    file=$(readlink -f "$1") && [ -f "$file" ] && [ -x "$file" ] &&
        is_protected "$file" && has_digest "$file" || return 0
    echo "$tag binary $file"
    exec "$file" cluster-restore --stdio
}
version=$(echo "$digest" | cut -c 1-16)
for dir in /usr/local/bin /usr/bin /opt/etcd-lifeboat/$version /usr/local/lib/etcd-lifeboat/$version; do
    start_if_valid "$dir/etcd-lifeboat"
done
for dir in /opt/etcd-lifeboat /usr/local/lib/etcd-lifeboat; do
    mkdir -p "${dir%/*}" && is_protected "$(readlink -f "${dir%/*}")" || continue
    mkdir -p "$dir" && is_protected "$(readlink -f "$dir")" || continue
    mkdir -p "$dir/$version" && dir=$(readlink -f "$dir/$version") && is_protected "$dir" || continue
    upload=$dir/.upload-$$
    # On a filesystem that is mounted with noexec, the test fails.
    if ! { touch "$upload" && chmod 755 "$upload" && [ -x "$upload" ]; }; then
        rm -f "$upload"
        continue
    fi
    echo "$tag upload"
    if head -c "$bytes" > "$upload" && has_digest "$upload"; then
        mv -f "$upload" "$dir/etcd-lifeboat"
        start_if_valid "$dir/etcd-lifeboat"
    fi
    rm -f "$upload"
    echo "cannot store the binary in $dir: the upload was incomplete, or the disk is full"
    exit 1
done
echo "cannot store the binary: /opt or /usr/local/lib must allow programs, and be writable only by root"
exit 1
