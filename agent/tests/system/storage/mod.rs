//! Tests agents whose disks are full, corrupt, failing or hung.

mod bad_sectors;
mod copy_on_write;
mod damage;
mod full_disk;
mod incomplete_copy;
mod last_disk;
mod lost_files;
mod sick_disk;
mod verify;
