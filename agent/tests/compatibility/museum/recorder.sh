# Builds programs with the libraries of a release. The `make-` scripts source this with the arguments COMMIT [SOURCES].

here=$(cd "$(dirname "$0")" && pwd)
root=$(realpath "$here/../../../..")
commit=${1:?name a release; .ci/released list prints them}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
sources=$(realpath "${2:-$work/sources}")

check_out() {
    [ ! -d "$sources" ] || return 0
    mkdir "$sources"
    git -C "$root" archive "$commit" | tar -x -C "$sources"
}

# build_recorder NAME FILE..: builds $work/NAME from these modules, and from the text of its main file on stdin.
build_recorder() {
    local name=$1 folder=$sources/agent/src/bin/$1; shift
    check_out
    mkdir -p "$folder"
    cp "$@" "$folder"
    { echo '#![allow(warnings)]'; basename -s .rs "$@" | sed 's/.*/mod &;/'; cat; } >"$folder/main.rs"
    (cd "$sources" && cargo build -q --locked -p quorate --bin "$name" && cp "${CARGO_TARGET_DIR:-target}/debug/$name" "$work")
    rm -r "$folder"
}
