# The data directories and the backup of commit e4e76a3a. `../make-directories` runs this, and defines the functions.

# shellcheck source=/dev/null
. "$here/directories/fenced.sh"

start_and_fill_level_11
stop_and_pack fenced 'ca names'
