# shellcheck shell=bash disable=SC2154 # `top` is the caller's
# Sourced after deploy/env.sh by the scripts that compile the workspace.

# enter_build_tree: changes to the directory in which cargo is to run, and sets `top` and CARGO_TARGET_DIR to match.
#
# Cargo judges sources by path and modification time, so it would recompile every fresh clone, and could mistake one
# clone's output for another's in a shared target directory. All clones therefore build in one copy at a fixed path.
# Only files whose content differs are written to it, so cargo recompiles exactly what changed.
#
# The copy is locked (descriptor 7) until the calling shell ends. Close it (7>&-) for commands that may leave processes
# behind. With a CARGO_TARGET_DIR of the user's choice, the clone is built in place.
enter_build_tree() {
    if [ "$CARGO_TARGET_DIR" != "$clone_target_dir" ]; then
        cd "$top" || return
        return
    fi
    local build=$HOLDFAST_CACHE/build git_dir
    mkdir -p "$build/src" || return
    exec 7>>"$build/lock"
    if ! flock -n 7; then
        echo "build: waiting for $(cat "$build/lock"), which uses $build (set CARGO_TARGET_DIR to build separately)" >&2
        flock 7 || return
    fi
    echo "process $$ in $top" >"$build/lock"
    # No --times: a changed file must be newer than what was compiled from its predecessor.
    rsync --recursive --links --executability --checksum --delete --delete-excluded \
        --exclude=.git --filter=':- .gitignore' "$top/" "$build/src/" || return
    # Some tests ask git about the tree.
    if [ -e "$top/.git" ] && git_dir=$(git -C "$top" rev-parse --absolute-git-dir 2>/dev/null); then
        echo "gitdir: $git_dir" >"$build/src/.git"
    fi
    top=$build/src CARGO_TARGET_DIR=$build/target
    cd "$top" || return
}

# with_progress LABEL COMMAND...: runs the command and prints a line every minute. One large crate takes minutes.
with_progress() {
    local label=$1
    shift
    "$@" 5> >(
        minutes=0
        # Times out (status above 128) until the command ends and closes the pipe.
        while read -r -t 60 || [ $? -gt 128 ]; do
            minutes=$((minutes + 1))
            echo "$label: $minutes min so far" >&2
        done
    ) 7>&-
}
