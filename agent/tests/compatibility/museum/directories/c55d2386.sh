# The data directories and the backup of commit c55d2386. `../make-directories` runs this, and defines the functions.

# shellcheck source=/dev/null
. "$here/directories/compacted.sh"

start_and_fill_level_12
stop_and_pack compacted 'ca names' 'kafka config' facts
