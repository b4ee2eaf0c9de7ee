#!/usr/bin/env bash
# Everything that is handed out of one build: the Debian package, the same files as an archive, the
# image, and their checksums. `cargo xtask release` builds the program for it first.
#
#   deploy/release.sh PROGRAM FOLDER [BASE]      BASE is the image below ours, as for image.sh
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
program=${1:?a program, such as target/debug/alluvium}
into=${2:?a folder for what is made}
# In bytes, with everything below ours.
image_max=200000000

mkdir -p "$into"
into=$(cd "$into" && pwd)
tree=$(mktemp -d)
trap 'rm -rf "$tree"' EXIT

package=$("$here/debian/build.sh" "$program" "$into")
version=$(dpkg-deb --field "$package" Version)
name=alluvium-$version-linux-$(uname -m)
# The package is the one description of what belongs to the program.
dpkg-deb --extract "$package" "$tree"
tar --create --directory "$tree" --sort=name --owner=0 --group=0 --numeric-owner \
    --transform "s,^\.,$name," . | gzip -9n > "$into/$name.tar.gz"

tag=alluvium:${version//+/-}
image=$into/$name-image.tar
rm -f "$image" "$image.gz"
if docker info > /dev/null 2>&1; then
    "$here/image.sh" "$program" "$tag" ${3:+"$3"} 1>&2
    docker save --output "$image" "$tag"
elif command -v buildah > /dev/null; then
    "$here/image.sh" "$program" "$tag" ${3:+"$3"} 1>&2
    buildah push --quiet "$tag" "docker-archive:$image:$tag"
else
    echo 'no image: neither a Docker engine nor buildah is here' >&2
fi
if [ -f "$image" ]; then
    size=$(stat --format %s "$image")
    if [ "$size" -gt "$image_max" ]; then
        echo "the image has $size bytes, more than $image_max" >&2
        exit 1
    fi
    gzip -9n "$image"
fi

cd "$into"
files=("$(basename "$package")" "$name.tar.gz")
for other in "$name-image.tar.gz" alluvium.cdx.json; do
    if [ -f "$other" ]; then files+=("$other"); fi
done
sha256sum "${files[@]}" | tee SHA256SUMS
