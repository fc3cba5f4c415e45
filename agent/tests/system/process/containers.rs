//! Tests `examples/Dockerfile`, `examples/kubernetes.yaml` and `docs/deploy.md` without a container engine, by
//! reproducing their commands, users, file modes, volumes and names in Linux namespaces.
//!
//! The agent runs as PID 1 on a read-only root file system that contains only the binary and its libraries.
#![cfg(target_os = "linux")]

use crate::harness::cluster::wait_until;
use crate::harness::output::CommandOutput;
use crate::harness::program::copy_executable;
use crate::process::manual::blocks;
use crate::process::network::{NO_NETWORK, Network};
use saphyr::{LoadableYamlNode, Scalar, Yaml};
use serde_json::Value;
use std::fs::{self, File, Permissions};
use std::net::Ipv4Addr;
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Instant;
use tempfile::TempDir;

const DOCKERFILE: &str = include_str!("../../../../examples/Dockerfile");
const MANIFEST: &str = include_str!("../../../../examples/kubernetes.yaml");
const DEPLOY_DOC: &str = include_str!("../../../../docs/deploy.md");
const PROGRAM: &str = env!("CARGO_BIN_EXE_quorate");
/// The default `PATH` of container runtimes, used if the image sets none.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Prefix of the warning that an agent logs about file permissions in its data directory.
const PERMISSIONS_WARNING: &str = " WARN quorate::server::data_dir::permissions";
/// Shared libraries that `debian:*-slim` provides.
const LIBRARIES: [&str; 4] = ["libc.so.6", "libm.so.6", "libgcc_s.so.1", "ld-linux"];

fn chmod(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

/// Settings parsed from the final stage of the Dockerfile.
struct Image {
    entry: Vec<String>,
    health: Vec<String>,
    uid: u32,
    gid: u32,
    stop_signal: String,
}

/// Returns the arguments of the only `word` instruction in the Dockerfile's final stage.
fn instruction(word: &str) -> &'static str {
    let stage = DOCKERFILE.rsplit("\nFROM ").next().unwrap();
    let mut matches = stage.lines().filter_map(|line| line.strip_prefix(word)?.strip_prefix(' '));
    let line = matches.next().unwrap_or_else(|| panic!("no {word}"));
    assert_eq!(matches.next(), None, "{word}");
    line
}

impl Image {
    fn new() -> Self {
        let words = |text: &str| -> Vec<String> { serde_json::from_str(text).unwrap() };
        let (uid, gid) = instruction("USER").split_once(':').unwrap();
        Self {
            entry: words(instruction("ENTRYPOINT")),
            health: words(instruction("HEALTHCHECK").split_once("CMD ").unwrap().1),
            uid: uid.parse().unwrap(),
            gid: gid.parse().unwrap(),
            stop_signal: instruction("STOPSIGNAL").to_owned(),
        }
    }
}

/// A volume to mount into a container.
enum Volume {
    Dir(PathBuf),
    ReadOnly(PathBuf),
    Memory,
}

/// A running container, which is killed on drop.
struct Container {
    child: Child,
    /// The host PID of the container's PID 1.
    pid: u32,
    env: Vec<(String, String)>,
}

/// A simulated container host: network namespaces, the image, and the directories that back the volumes.
struct Host {
    home: TempDir,
    image: Image,
    network: Network,
}

impl Host {
    /// Creates the host. Prints the reason and returns `None` if the test is not run as root or cannot create network
    /// namespaces.
    fn new() -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            println!("skipped: only root can start an agent as another user");
            return None;
        }
        let Some(network) = Network::on_one_link() else {
            println!("{NO_NETWORK}");
            return None;
        };
        let home = tempfile::Builder::new().prefix("quorate-containers-").tempdir().unwrap();
        let host = Self { home, image: Image::new(), network };
        let root = host.root();
        for dir in ["proc", "etc", "tmp"] {
            fs::create_dir_all(root.join(dir)).unwrap();
        }
        File::create(root.join("etc/hosts")).unwrap();
        for library in libraries() {
            let mount_point = root.join(library.strip_prefix("/").unwrap());
            fs::create_dir_all(mount_point.parent().unwrap()).unwrap();
            copy_executable(&library, &mount_point);
        }
        let program = host.program();
        fs::create_dir_all(program.parent().unwrap()).unwrap();
        File::create(program).unwrap();
        Some(host)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn root(&self) -> PathBuf {
        self.path("image")
    }

    /// Returns the path to which the Dockerfile copies the binary.
    fn program(&self) -> PathBuf {
        let mount_point = instruction("COPY").rsplit(' ').next().unwrap();
        self.root().join(mount_point.strip_prefix('/').unwrap()).join("quorate")
    }

    /// Creates a volume as Docker does: a directory with the owner and mode that the image has at the mount point.
    fn image_volume(&self) -> PathBuf {
        let (made, dir) = instruction("RUN").rsplit_once(' ').unwrap();
        assert_eq!(instruction("VOLUME"), format!("[\"{dir}\"]"));
        let volume = self.path("volume");
        let made = Command::new("sh").args(["-c", &format!("{made} \"$0\"")]).arg(&volume).status().unwrap();
        assert!(made.success());
        volume
    }

    /// Starts a container from the image in the network namespace `machine`.
    fn start(
        &self,
        machine: u32,
        hosts: &str,
        env: Vec<(String, String)>,
        volumes: &[(&str, Volume)],
        args: &[String],
    ) -> Container {
        let (root, file) = (self.root(), self.path(&format!("hosts{machine}")));
        fs::write(&file, format!("127.0.0.1 localhost\n{hosts}")).unwrap();
        let root_path = root.display();
        let mut script = format!(
            "set -e\nmount --bind {root_path} {root_path}\nmount -o remount,bind,ro {root_path}\n\
             mount --bind {PROGRAM} {}\nmount --bind {} {root_path}/etc/hosts\n",
            self.program().display(),
            file.display()
        );
        for (mount_point, volume) in volumes {
            fs::create_dir_all(root.join(mount_point.strip_prefix('/').unwrap())).unwrap();
            script += &match volume {
                Volume::Dir(dir) => format!("mount --bind {} {root_path}{mount_point}\n", dir.display()),
                Volume::ReadOnly(dir) => {
                    let bound = format!("mount --bind {} {root_path}{mount_point}\n", dir.display());
                    format!("{bound}mount -o remount,bind,ro {root_path}{mount_point}\n")
                }
                Volume::Memory => {
                    format!("mount -t tmpfs -o mode=3777,gid={} none {root_path}{mount_point}\n", self.image.gid)
                }
            };
        }
        let (uid, gid) = (self.image.uid, self.image.gid);
        script += &format!(
            "exec env -i \"$@\" setpriv --no-new-privs unshare --pid --fork --mount-proc --root={root_path} --setuid {uid} --setgid {gid} "
        );
        script += &self.image.entry.iter().chain(args).map(|word| format!("'{word}' ")).collect::<String>();
        let mut command = Command::new("sh");
        command.args(["-c", &script, "sh", &format!("PATH={PATH}")]);
        command.args(env.iter().map(|(name, value)| format!("{name}={value}")));
        let log = File::options().create(true).append(true).open(self.path(&format!("log{machine}"))).unwrap();
        let mut command = self.network.on(machine, &command);
        // The container stays in the test's process group, so that Ctrl-C reaches the agent. Otherwise the agent would
        // outlive the interrupted test.
        let mut child = command.stdout(Stdio::null()).stderr(log).spawn().unwrap();
        let id = child.id();
        let pid = wait_until("the container has a process", || {
            if let Some(status) = child.try_wait().unwrap() {
                panic!("the container ended with {status}: {}", self.log(machine));
            }
            let name = fs::read(format!("/proc/{id}/comm")).ok().filter(|name| name == b"unshare\n");
            let children = name.and_then(|_| fs::read_to_string(format!("/proc/{id}/task/{id}/children")).ok())?;
            let pid = children.trim().parse().ok()?;
            // Wait until the child's process name is `quorate`. Until the child has executed the binary, it is named
            // `unshare`, like its parent.
            fs::read(format!("/proc/{pid}/comm")).is_ok_and(|name| name == b"quorate\n").then_some(pid)
        });
        Container { child, pid, env }
    }

    fn log(&self, machine: u32) -> String {
        fs::read_to_string(self.path(&format!("log{machine}"))).unwrap_or_default()
    }

    /// Runs a command like `docker exec` or `kubectl exec`: with the container's user and environment, and without a
    /// shell.
    fn exec(&self, container: &Container, words: &[String]) -> CommandOutput {
        let mut command = Command::new("nsenter");
        command.args(["--mount", "--net", "--pid", "--root", "--wd=/", "--target", &container.pid.to_string()]);
        let Image { uid, gid, .. } = self.image;
        command.args(["--setuid", &uid.to_string(), "--setgid", &gid.to_string(), "--"]).args(words);
        command.env_clear().env("PATH", PATH).envs(container.env.iter().cloned());
        CommandOutput::run(&mut command)
    }

    /// Stops the container with the image's stop signal, as a runtime does, and returns its exit code.
    fn stop(&self, mut container: Container) -> i32 {
        assert!(container.signal(&self.image.stop_signal));
        let exit_status = wait_until("the container has ended", || container.child.try_wait().unwrap());
        exit_status.code().unwrap_or(-1)
    }
}

impl Container {
    /// Suspends the agent, which is the child of PID 1.
    fn hang(&self) {
        let agent = fs::read_to_string(format!("/proc/{0}/task/{0}/children", self.pid)).unwrap();
        assert!(Command::new("kill").args(["-s", "STOP", agent.trim()]).status().unwrap().success());
    }

    fn signal(&self, signal: &str) -> bool {
        let mut kill = Command::new("kill");
        kill.args(["-s", signal.trim_start_matches("SIG"), &self.pid.to_string()]);
        kill.status().is_ok_and(|status| status.success())
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        if self.child.try_wait().is_ok_and(|exit_status| exit_status.is_none()) {
            self.signal("KILL");
            let _ = self.child.wait();
        }
    }
}

/// Returns the shared libraries that the binary links against.
fn libraries() -> Vec<PathBuf> {
    let output = CommandOutput::run(Command::new("ldd").arg(PROGRAM));
    output.ok().split_whitespace().filter(|word| word.starts_with('/')).map(PathBuf::from).collect()
}

#[test]
fn binary_links_only_libraries_of_debian_slim() {
    let libraries = libraries();
    assert!(libraries.len() > 1, "{libraries:?}");
    for library in libraries {
        let name = library.file_name().unwrap().to_str().unwrap();
        assert!(LIBRARIES.iter().any(|known| name.starts_with(known)), "{name}");
    }
}

/// Returns the code block of `docs/deploy.md` that starts with `prefix`, with continuation lines joined.
fn block(prefix: &str) -> String {
    blocks(DEPLOY_DOC).find(|block| block.starts_with(prefix)).unwrap().replace("\\\n", "")
}

/// Runs the documented `docker run` command with a read-only root file system. The agent serves requests, passes its
/// health check before there is a quorum, and exits cleanly.
#[test]
fn documented_docker_run_command_works() {
    let Some(host) = Host::new() else { return };
    let block = block("docker build");
    let run = block.lines().find_map(|line| line.strip_prefix("docker run ")).unwrap();
    let mut words = run.split_whitespace();
    let (mut volumes, mut is_read_only, certs) = (Vec::new(), false, host.path("certs"));
    while let Some(word) = words.next() {
        match word {
            "--read-only" => is_read_only = true,
            "--tmpfs" => volumes.push((words.next().unwrap(), Volume::Memory)),
            "-v" => match words.next().unwrap().split_once(':').unwrap() {
                (from, mount_point) if from.starts_with('/') => {
                    volumes.push((mount_point.trim_end_matches(":ro"), Volume::ReadOnly(certs.clone())));
                }
                (_, mount_point) => volumes.push((mount_point, Volume::Dir(host.image_volume()))),
            },
            "-d" => {}
            "quorate" => break,
            _ => drop(words.next().unwrap()),
        }
    }
    assert!(is_read_only && volumes.len() == 3, "{run}");
    let pki = host.path("pki");
    for args in [&["init"][..], &["issue", "agent", "n1"]] {
        CommandOutput::run(Command::new(PROGRAM).arg("certs").args(args).arg("--out").arg(&pki)).ok();
    }
    fs::rename(pki.join("n1"), &certs).unwrap();
    // Give the certificates to the container's user, as the documented commands do on the host.
    for path in [certs.clone(), certs.join("key.pem")] {
        chown(path, Some(host.image.uid), None).unwrap();
    }
    let args: Vec<String> = words.map(str::to_owned).collect();
    host.network.set_address(1, Ipv4Addr::new(10, 73, 0, 1));
    let container = host.start(1, "", Vec::new(), &volumes, &args);
    host.exec(&container, &host.image.health).ok();
    let status = ["quorate", "status", "--format", "json"].map(str::to_owned);
    assert_eq!(host.exec(&container, &status).json()["state"], "forming");
    assert_eq!(host.stop(container), 0, "{}", host.log(1));
    assert!(!host.log(1).contains(PERMISSIONS_WARNING), "{}", host.log(1));
}

/// Parses the YAML documents of the Kubernetes manifest.
fn manifest() -> Vec<Value> {
    fn value(yaml: &Yaml<'_>) -> Value {
        match yaml {
            Yaml::Value(Scalar::Boolean(is)) => (*is).into(),
            Yaml::Value(Scalar::Integer(number)) => (*number).into(),
            Yaml::Value(Scalar::String(text)) => text.to_string().into(),
            Yaml::Sequence(all) => all.iter().map(value).collect(),
            Yaml::Mapping(all) => all.iter().map(|(key, inner)| (text(&value(key)).to_owned(), value(inner))).collect(),
            other => panic!("{other:?} in the manifest"),
        }
    }
    Yaml::load_from_str(MANIFEST).unwrap().iter().map(value).collect()
}

fn of_kind(kind: &str) -> Value {
    manifest().into_iter().find(|document| document["kind"] == kind).unwrap()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is no text"))
}

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap_or_else(|| panic!("{value} is no list"))
}

/// Simulates the pods that Kubernetes would create from the manifest.
struct Pods {
    host: Host,
    set: Value,
    /// The IP address of each pod, by ordinal.
    addrs: Vec<Ipv4Addr>,
    running: Vec<Option<Container>>,
}

impl Pods {
    fn new() -> Option<Self> {
        let host = Host::new()?;
        let set = of_kind("StatefulSet");
        let group = set["spec"]["template"]["spec"]["securityContext"]["fsGroup"].as_u64().unwrap();
        assert_eq!(group, u64::from(host.image.gid), "the group of the volumes is that of the image");
        let running = (0..set["spec"]["replicas"].as_u64().unwrap()).map(|_| None).collect();
        Some(Self { host, set, addrs: Vec::new(), running })
    }

    fn pod(&self) -> &Value {
        &self.set["spec"]["template"]["spec"]
    }

    fn container(&self) -> &Value {
        &self.pod()["containers"][0]
    }

    /// Runs the documented commands that create the secrets, and lays out each secret volume as the kubelet does.
    fn make_secrets(&self) {
        let secrets = self.host.path("secrets");
        fs::create_dir(&secrets).unwrap();
        let script = format!(
            "set -e\nkubectl() {{ case \"$1 $2 $3\" in 'create secret generic') cp -r \"${{5#--from-file=}}\" '{}'/$4;; esac; }}\n\
             quorate() {{ '{PROGRAM}' \"$@\"; }}\nquorate certs init --out pki\n{}",
            secrets.display(),
            block("for n in 0 1 2")
        );
        CommandOutput::run(Command::new("bash").args(["-c", &script]).current_dir(self.host.home.path())).ok();
        for volume in list(&self.pod()["volumes"]).iter().map(|volume| &volume["secret"]).filter(|v| v.is_object()) {
            // Kubernetes reads this YAML number as octal, but our parser reads it as decimal.
            let mode = u32::from_str_radix(&volume["defaultMode"].to_string(), 8).unwrap();
            let dir = secrets.join(text(&volume["secretName"]));
            let files = dir.join("..2026");
            fs::create_dir(&files).unwrap();
            symlink("..2026", dir.join("..data")).unwrap();
            for name in ["ca.pem", "cert.pem", "key.pem"] {
                fs::rename(dir.join(name), files.join(name)).unwrap();
                symlink(Path::new("..data").join(name), dir.join(name)).unwrap();
                chown(files.join(name), Some(0), Some(self.host.image.gid)).unwrap();
                // With `fsGroup`, the group can always read the volume's files.
                chmod(&files.join(name), mode | 0o440);
            }
            for (dir, mode) in [(&files, 0o2755), (&dir, 0o3777)] {
                chown(dir, Some(0), Some(self.host.image.gid)).unwrap();
                chmod(dir, mode);
            }
        }
    }

    /// Returns a pod's persistent volume, initialised like a new ext4 file system after its first mount with `fsGroup`.
    fn persistent_volume(&self, name: &str) -> PathBuf {
        let dir = self.host.path(name);
        if !dir.exists() {
            fs::create_dir_all(dir.join("lost+found")).unwrap();
            chmod(&dir.join("lost+found"), 0o700);
            chown(&dir, Some(0), Some(self.host.image.gid)).unwrap();
            chmod(&dir, 0o2775);
        }
        dir
    }

    fn name(&self, n: usize) -> String {
        format!("{}-{n}", text(&self.set["metadata"]["name"]))
    }

    /// Assigns pod N the IP address whose last octet is `last[N]`.
    fn assign_addresses(&mut self, last: [u8; 3]) {
        self.addrs = last.map(|last| Ipv4Addr::new(10, 73, 0, last)).into();
        for (machine, addr) in (1..).zip(&self.addrs) {
            self.host.network.set_address(machine, *addr);
        }
    }

    fn start(&mut self, n: usize) {
        let (name, container) = (self.name(n), self.container());
        let env: Vec<(String, String)> = list(&container["env"])
            .iter()
            .map(|variable| {
                assert_eq!(variable["valueFrom"]["fieldRef"]["fieldPath"], "metadata.name");
                (text(&variable["name"]).to_owned(), name.clone())
            })
            .collect();
        let expand = |arg: &Value| {
            env.iter().fold(text(arg).to_owned(), |arg, (name, value)| arg.replace(&format!("$({name})"), value))
        };
        let args: Vec<String> = list(&container["args"]).iter().map(expand).collect();
        let source = |volume: &str| {
            let found = list(&self.pod()["volumes"]).iter().find(|known| known["name"] == volume);
            match found {
                Some(known) if known["secret"].is_object() => {
                    Volume::ReadOnly(self.host.path("secrets").join(text(&known["secret"]["secretName"])))
                }
                Some(known) if known["emptyDir"].is_object() => Volume::Memory,
                _ => {
                    assert_eq!(self.set["spec"]["volumeClaimTemplates"][0]["metadata"]["name"], volume);
                    Volume::Dir(self.persistent_volume(&name))
                }
            }
        };
        let mounts = list(&container["volumeMounts"]).iter();
        let volumes: Vec<_> = mounts.map(|mount| (text(&mount["mountPath"]), source(text(&mount["name"])))).collect();
        // The headless service resolves to all pods that it selects, whether or not they are ready.
        let service = of_kind("Service");
        assert_eq!(self.set["spec"]["serviceName"], service["metadata"]["name"]);
        assert_eq!(service["spec"]["selector"], self.set["spec"]["template"]["metadata"]["labels"]);
        assert!(service["spec"]["clusterIP"] == "None" && service["spec"]["publishNotReadyAddresses"] == true);
        let name = text(&service["metadata"]["name"]);
        let hosts: String = self.addrs.iter().map(|addr| format!("{addr} {name}\n")).collect();
        let machine = u32::try_from(n).unwrap() + 1;
        self.running[n] = Some(self.host.start(machine, &hosts, env, &volumes, &args));
    }

    /// Runs the named probe in pod `n` and returns its exit code.
    fn probe(&self, n: usize, probe: &str) -> i32 {
        let probe = &self.container()[probe];
        let words: Vec<String> = list(&probe["exec"]["command"]).iter().map(|word| text(word).to_owned()).collect();
        let output = self.host.exec(self.running[n].as_ref().unwrap(), &words);
        println!("{words:?} in pod {n}: {} after {:?}", output.code, output.took);
        output.code
    }

    fn wait_ready(&self) {
        for n in 0..self.running.len() {
            wait_until("the pod is ready", || (self.probe(n, "readinessProbe") == 0).then_some(()));
        }
    }

    /// Runs `quorate` in pod `n`, like `kubectl exec`.
    fn quorate(&self, n: usize, words: &[&str]) -> CommandOutput {
        let words: Vec<String> = ["quorate"].iter().chain(words).map(|word| (*word).to_owned()).collect();
        self.host.exec(self.running[n].as_ref().unwrap(), &words)
    }
}

/// Three pods discover each other through their service name in any start order, and again after they have swapped IP
/// addresses. The Kubernetes probes distinguish an agent that is starting or hung from one that only lacks a quorum.
#[test]
fn kubernetes_manifest_pods_form_one_cluster() {
    let Some(mut pods) = Pods::new() else { return };
    pods.make_secrets();
    pods.assign_addresses([1, 2, 3]);

    pods.start(0);
    wait_until("the first pod has started", || (pods.probe(0, "startupProbe") == 0).then_some(()));
    assert_eq!(pods.probe(0, "livenessProbe"), 0, "alone");
    assert_ne!(pods.probe(0, "readinessProbe"), 0, "alone");
    pods.start(1);
    pods.start(2);
    pods.wait_ready();
    pods.quorate(0, &["members", "--wait", "voters=3", "--timeout", "50s"]).ok();
    assert_eq!(pods.quorate(1, &["append", "kept"]).ok(), "0\n");

    // The startup probe fails for a hung pod. A pod that only lacks a quorum still passes its liveness probe.
    pods.running[2].as_ref().unwrap().hang();
    assert_ne!(pods.probe(2, "startupProbe"), 0, "it hangs");
    pods.running[2] = None;
    wait_until("two of three serve", || (pods.probe(0, "readinessProbe") == 0).then_some(()));
    pods.running[1] = None;
    wait_until("the last pod is not ready", || (pods.probe(0, "readinessProbe") != 0).then_some(()));
    assert_eq!(pods.probe(0, "livenessProbe"), 0, "one of three");

    let (started, grace) = (Instant::now(), pods.pod()["terminationGracePeriodSeconds"].as_u64().unwrap());
    let last = pods.running[0].take().unwrap();
    assert_eq!(pods.host.stop(last), 0);
    assert!(started.elapsed().as_secs() < grace);

    pods.assign_addresses([2, 3, 1]);
    // A shared lock on the data directory keeps the agent from listening, which simulates a slow start.
    let lock = File::open(pods.persistent_volume(&pods.name(2)).join("data/LOCK")).unwrap();
    lock.lock_shared().unwrap();
    for n in 0..3 {
        pods.start(n);
    }
    assert_ne!(pods.probe(2, "startupProbe"), 0, "it waits");
    drop(lock);
    pods.wait_ready();
    for n in 0..3 {
        assert!(pods.quorate(n, &["tail"]).ok().ends_with("  kept\n"), "pod {n}");
        assert!(!pods.host.log(u32::try_from(n).unwrap() + 1).contains(PERMISSIONS_WARNING), "pod {n}");
    }
}

/// The pods meet the "restricted" Pod Security Standard and use a read-only root file system.
#[test]
fn kubernetes_manifest_meets_restricted_pod_security_standard() {
    let set = of_kind("StatefulSet");
    let pod = &set["spec"]["template"]["spec"];
    let (pod_context, container_context) = (&pod["securityContext"], &pod["containers"][0]["securityContext"]);
    assert!(pod_context["runAsNonRoot"] == true && pod_context["seccompProfile"]["type"] == "RuntimeDefault");
    assert!(
        container_context["allowPrivilegeEscalation"] == false && container_context["readOnlyRootFilesystem"] == true
    );
    assert_eq!(container_context["capabilities"]["drop"], serde_json::json!(["ALL"]));
    let budget = of_kind("PodDisruptionBudget");
    assert!(budget["spec"]["maxUnavailable"] == 1 && budget["spec"]["selector"] == set["spec"]["selector"]);
    // The probe command must time out before Kubernetes times out the probe.
    for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
        let probe = &pod["containers"][0][probe];
        let last = text(list(&probe["exec"]["command"]).last().unwrap());
        let command_timeout: u64 = last.strip_prefix("--timeout=").unwrap().strip_suffix('s').unwrap().parse().unwrap();
        assert!(command_timeout < probe["timeoutSeconds"].as_u64().unwrap(), "{probe}");
    }
}
