#!/usr/bin/env bash
# buildah: `buildah run --volume DIR:/path` can be ignored without a message if the image declares `VOLUME /path`.
#
# The command then sees the container's own volume, and its writes never reach DIR. Whether that happens depends on the
# other volumes of the image. The likely cause is an unstable sort of the mounts, before their duplicates are removed.
#
# Seen with buildah 1.28.2 (Debian 12). Workaround: `buildah config --volume /path-` first. Requires root and gcc.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
buildah() {
    command buildah --root "$folder/store" --runroot "$folder/run" --storage-driver vfs "$@"
}
echo 'int access(const char *, int); int main(int n, char **words) { return access(words[1], 0) != 0; }' |
    gcc -static -x c -o "$folder/exists" -
mkdir "$folder/host"
touch "$folder/host/file"
container=$(buildah from scratch)
buildah copy --quiet "$container" "$folder/exists" /exists
mounted() {
    buildah run --isolation chroot --volume "$folder/host:$1" "$container" -- /exists "$1/file" 2>/dev/null
}
mounted /data

for path in /data /datalog /var/lib/data /var/lib/log; do
    buildah config --volume $path "$container"
    if ! mounted $path; then
        echo "with VOLUME $path, the bind mount at $path is missing"
        buildah config --volume $path- "$container"
        mounted $path
        echo "without it, the bind mount is there"
        exit 0
    fi
done
echo "each bind mount was there"
exit 1
