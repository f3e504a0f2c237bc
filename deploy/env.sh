# Sets the cache and build directories. Sourced by the scripts here and in tests/, after they set `top` to the clone.
# Both directories are outside the clone, so that a fresh clone can reuse the cache.
# Override them with HOLDFAST_CACHE (everything) or CARGO_TARGET_DIR (only cargo's output).
: "${HOLDFAST_CACHE:=${XDG_CACHE_HOME:-$HOME/.cache}/holdfast}"
# Each clone has its own: cargo would mistake another clone's output for this one's. deploy/build.sh shares one safely.
clone_target_dir=$HOLDFAST_CACHE/target/$(basename "$top")-$(printf %s "$top" | cksum | cut -d ' ' -f 1)
: "${CARGO_TARGET_DIR:=$clone_target_dir}"
export HOLDFAST_CACHE CARGO_TARGET_DIR
