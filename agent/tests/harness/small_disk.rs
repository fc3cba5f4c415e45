//! A small private file system that a test can fill or make read-only.
//!
//! It is either a tmpfs in a mount namespace, which needs root or user namespaces, or an image on a loop device, which
//! needs root. Without them, the constructors call [`skip`] and return `None`.
#![cfg(target_os = "linux")]

use super::cluster::{Cluster, wait_until};
use super::skip::skip;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// Size of the small disk, chosen so that the disk fills quickly. An agent keeps a tenth of its disk free as a reserve.
/// At this size, the reserve is still larger than the step by which a log segment grows.
pub(crate) const DISK_BYTES: u64 = 64 << 20;

/// A mount namespace with a small file system on one directory, kept alive by a sleeping process.
pub(crate) struct SmallDisk {
    holder: Child,
    dir: PathBuf,
    as_root: bool,
}

impl SmallDisk {
    /// Mounts a tmpfs on `dir`. Returns `None` if the system does not allow mounting.
    pub(crate) fn on(dir: PathBuf) -> Option<Self> {
        Self::of_size(dir, DISK_BYTES)
    }

    /// Like [`Self::on`], with a size in bytes.
    pub(crate) fn of_size(dir: PathBuf, bytes: u64) -> Option<Self> {
        fs::create_dir_all(&dir).unwrap();
        let mount = format!("mount -t tmpfs -o size={bytes},mode=0700 tmpfs \"$0\"");
        let disk = [true, false].into_iter().find_map(|as_root| Self::try_on(&dir, as_root, &mount));
        if disk.is_none() {
            skip("a mount namespace");
        }
        disk
    }

    /// Creates a btrfs in `image` and mounts it on `dir`. btrfs is copy-on-write and returns a read error for a flipped
    /// bit. Returns `None` if it is unavailable.
    pub(crate) fn btrfs(dir: PathBuf, image: &Path) -> Option<Self> {
        fs::create_dir_all(&dir).unwrap();
        fs::File::create(image).and_then(|file| file.set_len(400 << 20)).unwrap();
        let made = Command::new("mkfs.btrfs").arg("-q").arg(image).stdout(Stdio::null()).stderr(Stdio::null()).status();
        if !made.is_ok_and(|status| status.success()) {
            skip("mkfs.btrfs");
            return None;
        }
        let mount = format!("mount -o loop '{}' \"$0\" && chmod 700 \"$0\"", image.display());
        let disk = Self::try_on(&dir, true, &mount);
        if disk.is_none() {
            skip("btrfs on a loop device");
        }
        disk
    }

    fn try_on(dir: &Path, as_root: bool, mount: &str) -> Option<Self> {
        let mut command = Command::new("unshare");
        if !as_root {
            command.args(["--user", "--map-root-user"]);
        }
        let script = format!("{mount} && echo mounted && exec sleep 86400");
        command.args(["--mount", "sh", "-c", &script]).arg(dir);
        let mut holder = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().ok()?;
        let mut line = String::new();
        let _ = BufReader::new(holder.stdout.take()?).read_line(&mut line);
        let disk = Self { holder, dir: dir.to_owned(), as_root };
        (line == "mounted\n").then_some(disk)
    }

    /// Wraps `command` so that it runs in the mount namespace. The wrapper execs the program, so the spawned child's
    /// PID is the program's.
    pub(crate) fn inside(&self, command: &Command) -> Command {
        let mut inside = Command::new("nsenter");
        inside.arg("--target").arg(self.holder.id().to_string()).arg("--mount");
        if !self.as_root {
            inside.args(["--user", "--preserve-credentials"]);
        }
        inside.arg("--").arg(command.get_program()).args(command.get_args()).stdin(Stdio::null());
        super::environment::copy(command, &mut inside);
        inside
    }

    /// Returns the path at which the test process can access the mounted directory.
    pub(crate) fn outside(&self) -> PathBuf {
        let root = PathBuf::from(format!("/proc/{}/root", self.holder.id()));
        root.join(self.dir.strip_prefix("/").unwrap())
    }

    fn filler_path(&self) -> PathBuf {
        self.outside().join("ballast")
    }

    /// Fills the file system completely, with files of decreasing size until not even one byte fits.
    pub(crate) fn fill(&self) {
        let mut n = 0;
        for size in [16 << 20, 1 << 20, 64 << 10, 4 << 10, 1] {
            for _ in 0..300 {
                n += 1;
                if fs::write(self.outside().join(format!("filler-{n}")), vec![7; size]).is_err() {
                    break;
                }
            }
        }
    }

    /// Removes the files that [`Self::fill`] created.
    pub(crate) fn empty(&self) {
        for file in fs::read_dir(self.outside()).unwrap().map(Result::unwrap) {
            if file.file_name().to_string_lossy().starts_with("filler-") {
                fs::remove_file(file.path()).unwrap();
            }
        }
    }

    /// Unmounts the file system once it is unused, lets `change` modify the raw image, and mounts it again.
    pub(crate) fn modify_image(&self, image: &Path, change: impl FnOnce(&fs::File)) {
        let mut umount = Command::new("umount");
        umount.arg(&self.dir);
        wait_until("the file system is unmounted", || self.inside(&umount).status().unwrap().success().then_some(()));
        change(&fs::File::options().read(true).write(true).open(image).unwrap());
        let mut mount = Command::new("mount");
        mount.args(["-o", "loop"]).arg(image).arg(&self.dir);
        assert!(self.inside(&mount).status().unwrap().success());
    }

    /// Remounts the file system. `mode` is `ro` or `rw`.
    pub(crate) fn remount(&self, mode: &str) {
        let mut mount = Command::new("mount");
        mount.arg("-o").arg(format!("remount,{mode}")).arg(&self.dir);
        assert!(self.inside(&mount).status().unwrap().success(), "mount -o remount,{mode}");
    }

    /// Writes a filler file until at most `bytes` are free or a write fails.
    pub(crate) fn leave_free(&self, bytes: u64) {
        let path = self.filler_path();
        let mut file = fs::File::options().create(true).append(true).open(&path).unwrap();
        let free = || rustix::fs::statvfs(path.parent().unwrap()).map(|s| s.f_bavail * s.f_frsize).unwrap();
        while free() > bytes {
            let step = (free() - bytes).min(1 << 20);
            if file.write_all(&vec![7; usize::try_from(step).unwrap()]).is_err() {
                break;
            }
        }
    }

    pub(crate) fn free(&self) {
        fs::remove_file(self.filler_path()).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}

/// Starts an agent whose data directory is on `disk`.
pub(crate) fn start(cluster: &mut Cluster, disk: &SmallDisk, name: &str, bind: &str, args: &[&str]) {
    let command = disk.inside(&cluster.agent_command(name, bind, args));
    wait_until("the agent starts", || match cluster.spawn(name, clone_command(&command)) {
        Ok(()) => Some(()),
        Err(78) if cluster.log(name).contains("is in use") => None,
        Err(code) => panic!("agent {name} ended with {code}"),
    });
}

/// Starts three voters, with `n3` on `disk`.
pub(crate) fn start_three(cluster: &mut Cluster, disk: &SmallDisk) {
    cluster.start("n1", &["--bootstrap"]);
    let seed = cluster.addr("n1").to_string();
    cluster.start("n2", &["--join", &seed]);
    start(cluster, disk, "n3", "127.0.0.1:0", &["--join", &seed]);
    cluster.wait_group(3, 0);
}

fn clone_command(command: &Command) -> Command {
    let mut again = Command::new(command.get_program());
    again.args(command.get_args()).stdin(Stdio::null());
    super::environment::copy(command, &mut again);
    again
}

/// Starts three voters, of which `n3` has a small disk. Returns `None` if no file system can be mounted.
pub(crate) fn three_voters() -> Option<(Cluster, SmallDisk)> {
    let mut cluster = Cluster::of(2);
    let disk = SmallDisk::on(cluster.data("n3"))?;
    let seed = cluster.addr("n1").to_string();
    start(&mut cluster, &disk, "n3", "127.0.0.1:0", &["--join", &seed]);
    cluster.wait_group(3, 0);
    Some((cluster, disk))
}
