# Sourced by the scripts here and in tests/, which have said where the clone is (`top`): where compiled
# things are kept. Everything lives outside the clone, so that a fresh clone finds it again.
# Override with HOLDFAST_CACHE (all of it) or CARGO_TARGET_DIR (cargo's part).
: "${HOLDFAST_CACHE:=${XDG_CACHE_HOME:-$HOME/.cache}/holdfast}"
# Each clone has its own: cargo would mistake another clone's output for this one's. deploy/build.sh shares one safely.
clone_target_dir=$HOLDFAST_CACHE/target/$(basename "$top")-$(printf %s "$top" | cksum | cut -d ' ' -f 1)
: "${CARGO_TARGET_DIR:=$clone_target_dir}"
export HOLDFAST_CACHE CARGO_TARGET_DIR
