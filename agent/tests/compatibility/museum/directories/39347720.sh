# The data directories and the backup of commit 39347720. `../make-directories` runs this, and defines the functions. Needs kcat.

# shellcheck source=/dev/null
. "$here/directories/kafka.sh"
build_machines sum nested
start_agents --kafka 0
fill
fill_level_10
stop_and_pack kafka
