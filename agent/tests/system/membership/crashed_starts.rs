//! An agent that crashes between any two writes of its start is not mistaken for a copy afterwards.
#![cfg(target_os = "linux")]

use crate::harness::cluster::{Cluster, wait_until};
use crate::support::shim;
use std::fs;
use std::path::Path;

/// Counts the syncs and renames of the paths that contain `$CRASH_PATH`. Kills the process after number `$CRASH_AT`, and
/// names that call in the file `$CRASH_NOTE`.
const SHIM: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static void count(const char *call, const char *path) {
    static int calls;
    if (!strstr(path, getenv("CRASH_PATH")) || __sync_add_and_fetch(&calls, 1) != atoi(getenv("CRASH_AT"))) return;
    FILE *note = fopen(getenv("CRASH_NOTE"), "a");
    fprintf(note, "%s %s\n", call, path);
    fclose(note);
    raise(SIGKILL);
}
static int sync_and_count(const char *call, int fd) {
    char link[64], path[4096] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    int result = ((int (*)(int))dlsym(RTLD_NEXT, call))(fd);
    if (result == 0 && readlink(link, path, sizeof path - 1) > 0) count(call, path);
    return result;
}
int fsync(int fd) { return sync_and_count("fsync", fd); }
int fdatasync(int fd) { return sync_and_count("fdatasync", fd); }
int rename(const char *from, const char *to) {
    int result = ((int (*)(const char *, const char *))dlsym(RTLD_NEXT, "rename"))(from, to);
    if (result == 0) count("rename", to);
    return result;
}
"#;

fn registrations(cluster: &Cluster) -> usize {
    ["n1", "n2"].iter().map(|name| cluster.log(name).matches("n3 has started again").count()).sum()
}

fn crashes(cluster: &Cluster) -> String {
    fs::read_to_string(cluster.path("crashes")).unwrap_or_default()
}

/// Starts `n3` until it crashes after its write number `write` to `path`, or is registered. Returns whether it has crashed.
fn crash_at(cluster: &mut Cluster, shim: &Path, path: &str, write: u32) -> bool {
    let (earlier_crashes, earlier_registrations) = (crashes(cluster), registrations(cluster));
    let mut command = cluster.agent_command("n3", "127.0.0.1:0", &[]);
    command.env("LD_PRELOAD", shim).env("CRASH_AT", write.to_string()).env("CRASH_NOTE", cluster.path("crashes"));
    command.env("CRASH_PATH", path);
    cluster.spawn_without_waiting("n3", command);
    wait_until("n3 crashes or is registered", || {
        (crashes(cluster) != earlier_crashes || registrations(cluster) > earlier_registrations).then_some(())
    });
    cluster.kill("n3");
    crashes(cluster) != earlier_crashes
}

/// Starts `n3`, waits until both peers have admitted it and the leader has registered it, and kills it.
fn assert_admitted(cluster: &mut Cluster) {
    let earlier = registrations(cluster);
    cluster.start("n3", &[]);
    wait_until(&format!("n3 is admitted after crashes at:\n{}", crashes(cluster)), || {
        let members = cluster.members("n3").ok()?;
        let peers = members.iter().filter(|it| it.name != "n3" && it.rtt_ms.is_some()).count();
        (peers == 2 && registrations(cluster) > earlier).then_some(())
    });
    cluster.kill("n3");
}

/// Crashes `n3` at each write of a start in turn, and calls `recover` after each crash.
fn crash_at_each_write(recover: impl Fn(&mut Cluster)) {
    let mut cluster = Cluster::of(3);
    let Some(shim) = shim::compile(&cluster, SHIM) else { return };
    cluster.stop("n3");
    // The number of writes varies between starts, so the count of all may skip one of the files that record a start.
    for path in ["/starts", "/log/meta", "/"] {
        let mut write = 1;
        while crash_at(&mut cluster, &shim, path, write) {
            recover(&mut cluster);
            write += 1;
        }
        assert!(write > 1, "no write to {path}");
    }
    assert!(crashes(&cluster).contains("/starts\n"), "{}", crashes(&cluster));
    for name in ["n1", "n2", "n3"] {
        assert!(!cluster.log(name).contains("is a copy"), "{name}");
    }
}

#[test]
fn agent_is_admitted_after_a_crash_at_each_write_of_its_start() {
    crash_at_each_write(assert_admitted);
}

/// Version 0.1.4 neither reads nor writes `starts`. It must not use an epoch that the crashed start has recorded there.
#[test]
fn agent_is_admitted_after_such_a_crash_and_a_start_that_ignores_the_record() {
    crash_at_each_write(|cluster| {
        let (file, hidden) = (cluster.data("n3").join("starts"), cluster.path("starts"));
        fs::rename(&file, &hidden).unwrap();
        assert_admitted(cluster);
        fs::rename(&hidden, &file).unwrap();
        assert_admitted(cluster);
    });
}
