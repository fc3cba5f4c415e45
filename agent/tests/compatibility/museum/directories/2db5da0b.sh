# The data directories and the backups of commit 2db5da0b. `../make-directories` runs this, and defines the functions.

# `light.sh` comes last, because it replaces the function `pack`.
for script in packed stepped imports postgres light; do
    # shellcheck source=/dev/null
    . "$here/directories/$script.sh"
done
