//! Tests the rights with which root's commands access files while the agent runs as another user.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::program::{Program, copy_executable};
use crate::harness::skip::skip;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

const SERVICE: u32 = 12_345;

const SETUP: &str = "chmod 755 .; mkdir -m 700 home; mkdir -m 755 public; mkdir -m 1777 sticky; mkdir -m 775 staff
    install -d -m 770 -g 12345 group; install -d -m 700 -o 12345 -g 12345 run old new own";

/// `owns UID PATH..` succeeds if the user and its group own the paths, and everything in them.
const PRELUDE: &str = r#"umask 022; q() { "$D/quorate" --timeout 50s "$@"; }
    owns() { u=$1; shift; others=$(find "$@" ! -uid $u -o ! -gid $u); test -z "$others"; }
    view() { q view sqlite --name v --until-end --url "$@"; }
    since() { q backup - --since "$1" >/dev/null; }"#;

/// A script that root runs in its private directory, and a part of its error. Without one, it must succeed.
type Row = (&'static str, &'static str);

const RUNNING: &[Row] = &[
    ("q members --wait leader; q append kept; q kv put a 1", ""),
    ("echo x >b.quorate-12345678.partial; q backup b; owns 0 b; test $(ls) = b", ""),
    ("q backup b", "exists already"),
    ("q backup $D/public/b --since b; q backup --verify b $D/public/b", ""),
    ("q backup all --all; q backup more --all --since all; owns 0 all more", ""),
    ("q backup $D/sticky/new; owns 12345 $D/sticky/new", ""),
    ("q backup $D/staff/b; owns 0 $D/staff/b", ""),
    ("q export records; q import records; q kv export keys; q kv import keys", ""),
    ("cat keys | q kv import /dev/stdin; cp keys gone; exec 7<gone; rm gone; q kv import /dev/fd/7", ""),
    ("view db; view db --check; view db --rebuild --yes; owns 0 db", ""),
    ("view $D/public/db; test ! -e $D/public/db-wal", ""),
    ("cp db $D/sticky; view $D/sticky/db", "could change $D/sticky,"),
    ("echo broken >headers; q service add web 127.0.0.1:1 --header @headers", "write a header as"),
    ("cp $D/old/identity/ca.pem .; q revoke --cert ca.pem --yes", "is not the certificate of an agent"),
    ("since absent", "No such file"),
    ("ln -s loop loop; since loop", "symbolic links"),
    ("cp b $D/sticky; ln -s ../sticky/b link; since link", ""),
    ("ln b $D/sticky/hard; since $D/sticky/hard", "could replace $D/sticky/hard,"),
    ("ln -s ../home $D/sticky/dir; chown -h 12345 $D/sticky/dir; q export $D/sticky/dir/x", "replace $D/sticky/dir,"),
    ("ln -s ../home/b $D/own/b; ln -s ../own/b via; since via", "could replace $D/own/b,"),
    ("cp b $D/group; since $D/group/b", "could replace $D/group/b,"),
    ("ln -s ../home $D/own/dir; q backup x --all --since $D/own/dir/all", "could replace $D/own/dir,"),
    ("q lock job -- $D/quorate --timeout 50s kv import keys", ""),
    (CHILD_IS_ROOTS, ""),
    (CHILD_OF_THIRD_USER_IS_STOPPED, ""),
];

/// The loader removes `TMPDIR` if the real and the effective user differ.
const CHILD_IS_ROOTS: &str = r#"export TMPDIR=$D/sticky; show='id; echo $TMPDIR $NOTIFY_SOCKET $QUORATE_TOKEN'
    seen=$(NOTIFY_SOCKET=$D/none QUORATE_TOKEN=x q consume ids -o start -n 1 --exec "$show")
    test "$seen" = "$(id; echo $TMPDIR)""#;

const CHILD_OF_THIRD_USER_IS_STOPPED: &str = r#"export JOB='echo $$; exec sleep 100'
    $D/quorate --timeout 50s consume job -o start --exec 'exec setpriv --reuid 12346 sh -c "$JOB"' >pid 2>&1 &
    until job=$(grep -sx '[0-9][0-9]*' pid); do kill -0 $!; sleep 0.02; done
    until grep -q '^Uid:.0.12345' /proc/$!/status; do kill -0 $!; sleep 0.02; done
    kill $!; wait $! || true; ! kill $job"#;

/// Each of these runs in its own mount namespace, after [`MOUNTS`].
const WITH_MOUNTS: &[Row] = &[
    ("mount -o remount,ro $D/disk; since $D/disk/staff/b", ""),
    ("mount -o remount,ro $D/disk; since $D/disk/group/b", "could replace $D/disk/group/b,"),
    ("mount -o remount,bind,ro $D/disk; since $D/disk/group/b", "could replace $D/disk/group/b,"),
    ("install -d -o 12345 $D/half; q restore $D/group/b --data $D/half --name a", "could replace $D/group/b,"),
];

const MOUNTS: &str = "echo service:x:12345:12345::/:/bin/false >passwd; mount --bind passwd /etc/passwd
    mkdir -p $D/disk; mount -t tmpfs -o mode=755 disk $D/disk; cp -a $D/staff $D/group $D/disk";

const CHECK_AFTER_ROOT_RAN_THE_AGENT: &str = "cp -a $D/old $D/mixed; chown 0 $D/mixed/log/*; cd $D
    setpriv --reuid 12345 --regid 12345 --clear-groups $D/quorate agent --check --data $D/mixed";

const STOPPED: &[Row] = &[
    ("q restore b --data $D/new --name a --access-from $D/old; owns 12345 $D/new", ""),
    ("cp -r $D/old roots; q restore all more --data $D/own/a/b --name a --access-from roots; owns 12345 $D/own/a", ""),
    ("q restore b --data $D/public/data --name a 2>notes; grep chown notes", ""),
    ("SUDO_UID=12345 $D/quorate restore b --data $D/own/sudo --name a; owns 0 $D/own/sudo", ""),
    ("cp b $D/own/c; install -d -o 12345 $D/own/d; q restore $D/own/c --data $D/own/d --name a", "could replace"),
    ("SUDO_UID=12345 $D/quorate restore $D/own/c --data $D/own/d --name a", ""),
    ("install -d -o 12345 $D/work; cp b $D/work; cd $D/work; q restore b --data data --name a; owns 0 data", ""),
    ("chown 12345 $D/own/sudo; q verify --data $D/own/sudo", ""),
    ("cp -a $D/old copy; q verify --data copy; q log dump --data $D/old", ""),
    ("q verify --data ../old", "beginning with $D/old"),
    ("$D/quorate agent --check --data $D/old 2>&1 | grep 'as user 12345'", ""),
    (CHECK_AFTER_ROOT_RAN_THE_AGENT, "belongs to user 0"),
    ("q restore b --data $D/sticky/dir/data --name a", "Permission denied"),
    ("chmod 0 $D/old; q recover --data $D/old", "Permission denied"),
    ("q verify --data $D/old", "Permission denied"),
];

#[test]
fn root_opens_named_files_unless_the_service_could_redirect_them() {
    if !cfg!(target_os = "linux") || !rustix::process::geteuid().is_root() {
        return skip("root");
    }
    let cluster = Cluster::new();
    // Other users may be unable to access the build directory.
    let program = cluster.path("quorate");
    copy_executable(Path::new(cluster.command(&[]).get_program()), &program);
    let dir = program.parent().unwrap().canonicalize().unwrap();
    let command = |program: &Path| {
        let mut command = Command::new(program);
        command.env("QUORATE_RUNTIME_DIR", dir.join("run")).env("D", &dir).current_dir(&dir).stdin(Stdio::null());
        command
    };
    let shell = |script: &str| CommandOutput::run(command(Path::new("sh")).args(["-ec", script]));
    let unshared = |script: &str| {
        let script = format!("{MOUNTS}; {script}");
        CommandOutput::run(command(Path::new("unshare")).args(["--mount", "sh", "-ec", &script]))
    };
    let check_in = |shell: &dyn Fn(&str) -> CommandOutput, rows: &[Row]| {
        for (script, error) in rows {
            let output = shell(&format!("{PRELUDE}; cd home; {script}"));
            let has_error = output.err.contains(&error.replace("$D", dir.to_str().unwrap()));
            assert!(has_error && (output.code == 0) == error.is_empty(), "{script}: {} {}", output.code, output.err);
        }
    };
    let check = |rows: &[Row]| check_in(&shell, rows);
    let start = |args: &[&str]| {
        let mut agent = command(&program);
        agent.args(["agent", "--name", "a", "--bind", "127.0.0.1:0"]).args(args).uid(SERVICE).gid(SERVICE);
        let agent = Program::start(agent.stdout(Stdio::null()).stderr(Stdio::null()));
        wait_until("the agent answers", || (shell("./quorate members").code == 0).then_some(()));
        agent
    };
    shell(SETUP).ok();
    let agent = start(&["--init", "--data", "old"]);
    check(RUNNING);
    if shell("unshare --mount true").code == 0 {
        check_in(&unshared, WITH_MOUNTS);
    } else {
        skip("a mount namespace");
    }
    agent.signal(rustix::process::Signal::TERM);
    agent.wait();
    check(STOPPED);
    let _restored = start(&["--data", "new"]);
    check(&[("q members --wait leader; test $(q kv get a) = 1", "")]);
}
