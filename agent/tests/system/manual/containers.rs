//! Tests the Dockerfile, the Compose file, the Kubernetes manifests and `docs/deploy.md` without a container engine, by
//! reproducing their commands, users, file modes, volumes and names in Linux namespaces. `.ci/image` uses an engine.
//!
//! The agent runs as PID 1 on a read-only root file system that contains only the binary and its libraries.
#![cfg(target_os = "linux")]

use crate::harness::cluster::wait_until;
use crate::harness::output::CommandOutput;
use crate::harness::program::copy_executable;
use crate::harness::skip::skip;
use crate::harness::tested;
use crate::manual::references::blocks;
use crate::support::network::Network;
use saphyr::{LoadableYamlNode, Scalar, Yaml};
use serde_json::Value;
use std::fs::{self, File, Permissions};
use std::net::Ipv4Addr;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Instant;
use tempfile::TempDir;

const DOCKERFILE: &str = include_str!("../../../../examples/Dockerfile");
const MANIFEST: &str = include_str!("../../../../examples/kubernetes.yaml");
const APP_MANIFEST: &str = include_str!("../../../../examples/kubernetes-app.yaml");
const COMPOSE: &str = include_str!("../../../../examples/compose/compose.yaml");
const APP_TOKEN_SCRIPT: &str = include_str!("../../../../examples/compose/app-token.sh");
const APP: &str = include_str!("../../../../examples/compose/app.py");
const DEPLOY_DOC: &str = include_str!("../../../../docs/deploy.md");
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
    /// Creates the host. Calls [`skip`] and returns `None` if the test is not run as root or cannot create network
    /// namespaces.
    fn new() -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            skip("root");
            return None;
        }
        let network = Network::on_one_link()?;
        let home = tempfile::Builder::new().prefix("quorate-containers-").tempdir().unwrap();
        let host = Self { home, image: Image::new(), network };
        let root = host.root();
        for dir in ["proc", "etc", "tmp"] {
            fs::create_dir_all(root.join(dir)).unwrap();
        }
        File::create(root.join("etc/hosts")).unwrap();
        // Like DNS, the file must yield every address of a name. By default, glibc returns only the first.
        fs::write(root.join("etc/host.conf"), "multi on\n").unwrap();
        host.copy_into_image(libraries(tested::program()));
        let program = host.program();
        fs::create_dir_all(program.parent().unwrap()).unwrap();
        File::create(program).unwrap();
        Some(host)
    }

    fn copy_into_image(&self, executables: impl IntoIterator<Item = PathBuf>) {
        for executable in executables {
            let copy = self.root().join(executable.strip_prefix("/").unwrap());
            fs::create_dir_all(copy.parent().unwrap()).unwrap();
            copy_executable(&executable, &copy);
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn root(&self) -> PathBuf {
        self.path("image")
    }

    /// Returns the path to which the Dockerfile copies the binary.
    fn program(&self) -> PathBuf {
        let mount_point = DOCKERFILE.lines().find_map(|line| line.split_once("/bin/quorate ")).unwrap().1;
        self.root().join(mount_point.strip_prefix('/').unwrap()).join("quorate")
    }

    /// Creates a volume as Docker does: a directory with the owner and mode that the image has at the mount point.
    fn image_volume(&self, machine: u32) -> PathBuf {
        let (made, dir) = instruction("RUN").rsplit_once(' ').unwrap();
        assert_eq!(instruction("VOLUME"), format!("[\"{dir}\"]"));
        let volume = self.path(&format!("volume{machine}"));
        let made = Command::new("sh").args(["-c", &format!("{made} \"$0\"")]).arg(&volume).status().unwrap();
        assert!(made.success());
        volume
    }

    /// Returns a command that runs `words` in a new container, in the network namespace `machine`.
    fn command(
        &self,
        machine: u32,
        hosts: &str,
        env: &[(String, String)],
        volumes: &[(&str, Volume)],
        user: &str,
        words: &[String],
    ) -> Command {
        let (root, file) = (self.root(), self.path(&format!("hosts{machine}")));
        fs::write(&file, format!("127.0.0.1 localhost\n{hosts}")).unwrap();
        let root_path = root.display();
        let mut script = format!(
            "set -e\nmount --bind {root_path} {root_path}\nmount -o remount,bind,ro {root_path}\n\
             mount --bind {} {}\nmount --bind {} {root_path}/etc/hosts\n",
            tested::program(),
            self.program().display(),
            file.display()
        );
        for (mount_point, volume) in volumes {
            fs::create_dir_all(root.join(mount_point.strip_prefix('/').unwrap())).unwrap();
            script += &match volume {
                Volume::Dir(dir) => format!("mount --bind {} {root_path}{mount_point}\n", dir.display()),
                Volume::Memory => {
                    format!("mount -t tmpfs -o mode=3777,gid={} none {root_path}{mount_point}\n", self.image.gid)
                }
            };
        }
        let (uid, gid) = user.split_once(':').unwrap();
        script += &format!(
            "exec env -i \"$@\" setpriv --no-new-privs unshare --pid --fork --mount-proc --root={root_path} --setuid {uid} --setgid {gid} "
        );
        script += &words.iter().map(|word| format!("'{word}' ")).collect::<String>();
        let mut command = Command::new("sh");
        command.args(["-c", &script, "sh", &format!("PATH={PATH}"), instruction("ENV")]);
        command.args(env.iter().map(|(name, value)| format!("{name}={value}")));
        self.network.on(machine, &command)
    }

    /// Starts a container with the image's user and entry point.
    fn start(
        &self,
        machine: u32,
        hosts: &str,
        env: Vec<(String, String)>,
        volumes: &[(&str, Volume)],
        args: &[String],
    ) -> Container {
        self.start_command(machine, hosts, env, volumes, &[&self.image.entry, args].concat())
    }

    /// Starts a container with the image's user. `words` must run `quorate` as the first process.
    fn start_command(
        &self,
        machine: u32,
        hosts: &str,
        env: Vec<(String, String)>,
        volumes: &[(&str, Volume)],
        words: &[String],
    ) -> Container {
        let log = File::options().create(true).append(true).open(self.path(&format!("log{machine}"))).unwrap();
        let mut command = self.command(machine, hosts, &env, volumes, instruction("USER"), words);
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

    /// Runs a container to its end, like `docker run --rm`, and returns its output.
    fn run(&self, args: &[&str]) -> String {
        let words = self.image.entry.iter().cloned().chain(args.iter().map(|&word| word.to_owned()));
        CommandOutput::run(&mut self.command(1, "", &[], &[], instruction("USER"), &Vec::from_iter(words))).ok().into()
    }

    /// Runs `app.py` with this machine's Python until it has read back a record. The directory `app` stands for `/app`.
    fn run_application<'a>(&self, hosts: &str, env: impl Iterator<Item = (&'a str, &'a str)>) {
        let (machine, file) = (5, self.path("hosts-app"));
        fs::write(&file, hosts).unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", "mount --bind \"$0\" /etc/hosts && exec python3 -c \"$1\""]).arg(file).arg(APP);
        let dir = format!("{}/", self.path("app").display());
        command.envs(env.map(|(name, value)| (name, value.replace("/app/", &dir))));
        let log = File::create(self.path(&format!("log{machine}"))).unwrap();
        let child = self.network.on(machine, &command).stdout(log).spawn().unwrap();
        let _application = Container { pid: child.id(), child, env: Vec::new() };
        wait_until("the application reads", || self.log(machine).contains(r#"read back {"order": 1}"#).then_some(()));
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

/// Returns the shared libraries that `program` links against.
fn libraries(program: &str) -> Vec<PathBuf> {
    let output = CommandOutput::run(Command::new("ldd").arg(program));
    output.ok().split_whitespace().filter(|word| word.starts_with('/')).map(PathBuf::from).collect()
}

#[test]
fn binary_links_only_libraries_of_debian_slim() {
    let libraries = libraries(tested::program());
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

fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

/// Runs the documented `docker` command on three machines, with a read-only root file system.
#[test]
fn documented_docker_commands_work() {
    let Some(host) = Host::new() else { return };
    let (run, token) = (block("docker run -d --name agent"), host.run(&["token", "generate"]));
    assert!(run.contains(" --read-only "), "{run}");
    let containers = [1, 2, 3].map(|machine| {
        // The machines share their host name.
        let (mut volumes, mut env) = (Vec::new(), vec![("QUORATE_NAME".into(), format!("n{machine}"))]);
        let mut words = run.split_whitespace().skip(2);
        while let Some(word) = words.next() {
            match word {
                "--tmpfs" => volumes.push((words.next().unwrap(), Volume::Memory)),
                "-v" => volumes
                    .push((words.next().unwrap().split_once(':').unwrap().1, Volume::Dir(host.image_volume(machine)))),
                "-e" => env.push((words.next().unwrap().into(), token.trim().into())),
                "-d" | "--read-only" => {}
                "quorate" => break,
                _ => drop(words.next().unwrap()),
            }
        }
        host.network.set_address(machine, Ipv4Addr::new(10, 73, 0, machine as u8));
        host.start(machine, "", env, &volumes, &words.map(str::to_owned).collect::<Vec<_>>())
    });
    host.exec(&containers[1], &words("quorate members --wait voters=3,alive=3 --timeout 60s")).ok();
    for (machine, container) in (1..).zip(containers) {
        host.exec(&container, &host.image.health).ok();
        assert_eq!(host.stop(container), 0, "{}", host.log(machine));
        assert!(!host.log(machine).contains(PERMISSIONS_WARNING), "{}", host.log(machine));
    }
}

#[test]
fn development_agent_starts_in_the_image() {
    let Some(host) = Host::new() else { return };
    let volumes = [("/tmp", Volume::Memory), ("/var/lib/quorate", Volume::Dir(host.image_volume(1)))];
    let agent = host.start(1, "", Vec::new(), &volumes, &words("agent --dev"));
    assert_eq!(host.exec(&agent, &words("quorate append hello --timeout 60s")).ok(), "0\n");
    assert_eq!(host.stop(agent), 0, "{}", host.log(1));
}

/// Returns the named volumes and the tmpfs mounts of a Compose service. A new volume belongs to root, unless the image has a
/// directory at its mount point.
fn compose_volumes<'a>(host: &Host, machine: u32, service: &'a Value) -> Vec<(&'a str, Volume)> {
    let named = list(&service["volumes"]).iter().map(text).filter(|volume| !volume.starts_with('.')).map(|volume| {
        let (name, mount_point) = volume.trim_end_matches(":ro").split_once(':').unwrap();
        let dir =
            if instruction("VOLUME").contains(mount_point) { host.image_volume(machine) } else { host.path(name) };
        fs::create_dir_all(&dir).unwrap();
        (mount_point, Volume::Dir(dir))
    });
    let in_memory = service["tmpfs"].as_array().into_iter().flatten().map(|path| (text(path), Volume::Memory));
    named.chain(in_memory).collect()
}

#[test]
fn compose_file_creates_one_cluster_that_serves_the_application() {
    let Some(host) = Host::new() else { return };
    let services = &documents(&COMPOSE.replace("$$", "$"))[0]["services"];
    for tool in ["/bin/sh", "/bin/chown", "/bin/chmod", "/bin/sync", "/bin/mv"] {
        host.copy_into_image(libraries(tool).into_iter().chain([tool.into()]));
    }
    fs::write(host.root().join("app-token.sh"), APP_TOKEN_SCRIPT).unwrap();
    // The shell opens this file as the input of a background command.
    fs::create_dir(host.root().join("dev")).unwrap();
    File::create(host.root().join("dev/null")).unwrap();
    for machine in 1..=5 {
        host.network.set_address(machine.into(), Ipv4Addr::new(10, 73, 0, machine));
    }
    let setup = || {
        let service = &services["setup"];
        let (volumes, words) = (compose_volumes(&host, 4, service), strings(&service["entrypoint"]));
        CommandOutput::run(&mut host.command(4, "", &[], &volumes, text(&service["user"]), &words)).ok();
        fs::read(host.path("join/token")).unwrap()
    };
    assert_eq!(setup(), setup(), "the cluster token stays");

    let agent = |n: u32| &services[format!("n{n}")];
    let alias = |n| text(&agent(n)["networks"]["default"]["aliases"][0]);
    let hosts: String = (1..=3).map(|n| format!("10.73.0.{n} {}\n", alias(n))).collect();
    let agents = [1, 2, 3].map(|n| {
        let env = vec![("QUORATE_NAME".into(), text(&agent(n)["hostname"]).into())];
        let entry = agent(n).get("entrypoint").map_or_else(|| host.image.entry.clone(), strings);
        let words = [entry, strings(&agent(n)["command"])].concat();
        host.start_command(n, &hosts, env, &compose_volumes(&host, n, agent(n)), &words)
    });
    host.exec(&agents[0], &words("quorate members --wait voters=3,alive=3 --timeout 60s")).ok();
    let env = services["app"]["environment"].as_object().unwrap();
    host.run_application(&hosts, env.iter().map(|(name, value)| (name.as_str(), text(value))));
    assert_eq!(strings(&services["app"]["volumes"])[1..], ["app:/app:ro"], "it sees no secret of an agent");

    let token = || fs::read(host.path("app/token")).unwrap();
    let first = token();
    host.exec(&agents[0], &words(&block("docker compose exec n1"))[4..]).ok();
    assert_ne!(token(), first);
    for agent in agents {
        assert_eq!(host.stop(agent), 0);
    }
}

#[test]
fn image_has_root_certificates_where_checks_look_for_them() {
    assert!(DOCKERFILE.rsplit("\nFROM ").next().unwrap().contains("/ca-certificates.crt /etc/ssl/certs/\n"));
}

/// Parses YAML documents, and applies their merge keys (`<<`).
fn documents(yaml: &str) -> Vec<Value> {
    fn value(yaml: &Yaml<'_>) -> Value {
        match yaml {
            Yaml::Value(Scalar::Boolean(is)) => (*is).into(),
            Yaml::Value(Scalar::Integer(number)) => (*number).into(),
            Yaml::Value(Scalar::String(text)) => text.to_string().into(),
            Yaml::Sequence(all) => all.iter().map(value).collect(),
            Yaml::Mapping(all) => all
                .iter()
                .flat_map(|(key, inner)| match (text(&value(key)), value(inner)) {
                    ("<<", Value::Object(merged)) => merged.into_iter().collect(),
                    (key, inner) => vec![(key.to_owned(), inner)],
                })
                .collect(),
            other => panic!("{other:?} in the manifest"),
        }
    }
    Yaml::load_from_str(yaml).unwrap().iter().map(value).collect()
}

fn of_kind(kind: &str) -> Value {
    documents(MANIFEST).into_iter().find(|document| document["kind"] == kind).unwrap()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is no text"))
}

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap_or_else(|| panic!("{value} is no list"))
}

fn strings(value: &Value) -> Vec<String> {
    list(value).iter().map(|word| text(word).to_owned()).collect()
}

/// Simulates the pods that Kubernetes would create from the manifest.
struct Pods {
    host: Host,
    set: Value,
    /// The IP address of each pod, by ordinal.
    addrs: Vec<Ipv4Addr>,
    running: Vec<Option<Container>>,
    /// The variables in the Secret.
    secret: Vec<(String, String)>,
}

impl Pods {
    fn new() -> Option<Self> {
        let host = Host::new()?;
        let set = of_kind("StatefulSet");
        let group = set["spec"]["template"]["spec"]["securityContext"]["fsGroup"].as_u64().unwrap();
        assert_eq!(group, u64::from(host.image.gid), "the group of the volumes is that of the image");
        Some(Self { host, set, addrs: Vec::new(), running: Vec::new(), secret: Vec::new() })
    }

    fn pod(&self) -> &Value {
        &self.set["spec"]["template"]["spec"]
    }

    fn container(&self) -> &Value {
        &self.pod()["containers"][0]
    }

    /// Runs the documented block that starts with `prefix`, with this type in the place of `kubectl`.
    fn follow(&mut self, prefix: &str) {
        let mut lines: Vec<String> = block(prefix).lines().map(str::to_owned).collect();
        let is_loop = lines[0].starts_with("for ");
        if let Some(values) = lines[0].strip_prefix("for n in ").map(|rest| words(rest.trim_end_matches("; do"))) {
            let body = &lines[1..lines.len() - 1];
            lines = values.iter().flat_map(|n| body.iter().map(move |line| line.replace("$n", n))).collect();
        }
        let replicas = self.set["spec"]["replicas"].as_u64().unwrap() as usize;
        let mut are_all_ready = false;
        for line in lines {
            let command = line.split(" || break").next().unwrap();
            assert!(!is_loop || command != line, "the loop continues after a failure of {line}");
            match command.replace('"', "").split_whitespace().collect::<Vec<_>>()[..] {
                [
                    "docker",
                    "run",
                    "--rm",
                    "quorate",
                    ref args @ ..,
                    "|",
                    "kubectl",
                    "create",
                    "secret",
                    "generic",
                    "quorate",
                    file,
                ] => {
                    let name = file.strip_prefix("--from-file=").unwrap().strip_suffix("=/dev/stdin").unwrap();
                    self.secret = vec![(name.into(), self.host.run(args))];
                }
                ["kubectl", "apply", "-f", "examples/kubernetes.yaml"] => self.scale(replicas),
                ["kubectl", "scale", "statefulset", "quorate", flag] => {
                    self.scale(flag.strip_prefix("--replicas=").unwrap().parse().unwrap());
                }
                ["kubectl", "rollout", "status", "statefulset", "quorate", ..] => {
                    self.wait_ready();
                    are_all_ready = true;
                }
                ["kubectl", "patch", "statefulset", "quorate", .., "{partition:", partition] => {
                    assert!(std::mem::take(&mut are_all_ready), "another pod may be down: {line}");
                    let n: usize = partition.trim_end_matches('}').parse().unwrap();
                    assert_eq!(self.host.stop(self.running[n].take().unwrap()), 0);
                    self.start(n);
                }
                ["kubectl", "wait", "--for=delete", ..] => {}
                ["kubectl", "exec", "quorate-0", "--", "quorate", ref words @ ..] => {
                    self.quorate(0, words).ok();
                }
                ["kubectl", "delete", "pvc", claim] => {
                    fs::remove_dir_all(self.host.path(claim.strip_prefix("data-").unwrap())).unwrap();
                }
                _ => panic!("this test does not know the command {line}"),
            }
        }
    }

    /// Creates the application's credentials as documented, and runs it against the Service for the API.
    fn run_application(&self) {
        fs::create_dir(self.host.path("app")).unwrap();
        let block = block("kubectl exec quorate-0 -- quorate ca names");
        for line in block.lines().filter_map(|line| line.strip_prefix("kubectl exec quorate-0 -- quorate ")) {
            let (command, file) = line.split_once(" > ").unwrap_or((line, "output"));
            let output = self.quorate(0, &command.split(' ').collect::<Vec<_>>());
            fs::write(self.host.path("app").join(file), output.ok()).unwrap();
        }
        let service = &documents(MANIFEST)[1];
        assert_eq!(service["spec"]["selector"], self.set["spec"]["template"]["metadata"]["labels"]);
        assert_eq!(service["spec"]["ports"][0]["port"], self.container()["ports"][1]["containerPort"]);
        let hosts = format!("{} {}\n", self.addrs[1], text(&service["metadata"]["name"]));
        let env = &documents(APP_MANIFEST)[0]["spec"]["template"]["spec"]["containers"][0]["env"];
        self.host.run_application(&hosts, list(env).iter().map(|it| (text(&it["name"]), text(&it["value"]))));
    }

    /// Starts or stops pods, as a change of `replicas` does.
    fn scale(&mut self, replicas: usize) {
        while self.running.len() > replicas {
            assert_eq!(self.host.stop(self.running.pop().unwrap().unwrap()), 0);
        }
        let existing = self.running.len();
        self.running.resize_with(replicas, || None);
        for n in existing..replicas {
            self.start(n);
        }
    }

    /// Creates the documented cluster of three.
    fn create() -> Option<Self> {
        let mut pods = Self::new()?;
        pods.assign_addresses([1, 2, 3, 4, 5]);
        pods.follow("docker run --rm");
        pods.wait_for_voters(3);
        assert_eq!(pods.quorate(1, &["append", "kept", "--id", "kept"]).ok(), "0\n");
        Some(pods)
    }

    fn wait_for_voters(&self, count: usize) {
        self.wait_ready();
        self.quorate(0, &["members", "--wait", &format!("voters={count},alive={count}"), "--timeout", "60s"]).ok();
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
    fn assign_addresses(&mut self, last: [u8; 5]) {
        self.addrs = last.map(|last| Ipv4Addr::new(10, 73, 0, last)).into();
        for (machine, addr) in (1..).zip(&self.addrs) {
            self.host.network.set_address(machine, *addr);
        }
    }

    fn start(&mut self, n: usize) {
        let (name, container) = (self.name(n), self.container());
        assert_eq!(container["envFrom"][0]["secretRef"]["name"], "quorate");
        let env: Vec<(String, String)> = list(&container["env"])
            .iter()
            .map(|variable| {
                assert_eq!(variable["valueFrom"]["fieldRef"]["fieldPath"], "metadata.name");
                (text(&variable["name"]).to_owned(), name.clone())
            })
            .chain(self.secret.clone())
            .collect();
        let expand = |arg: &Value| {
            env.iter().fold(text(arg).to_owned(), |arg, (name, value)| arg.replace(&format!("$({name})"), value))
        };
        let args: Vec<String> = list(&container["args"]).iter().map(expand).collect();
        let source = |volume: &str| {
            let found = list(&self.pod()["volumes"]).iter().find(|known| known["name"] == volume);
            match found {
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
        // DNS is simulated by a file, which lists the pods that exist now.
        let hosts: String = self.addrs[..self.running.len()].iter().map(|addr| format!("{addr} {name}\n")).collect();
        let machine = u32::try_from(n).unwrap() + 1;
        self.running[n] = Some(self.host.start(machine, &hosts, env, &volumes, &args));
    }

    /// Runs the named probe in pod `n` and returns its exit code.
    fn probe(&self, n: usize, probe: &str) -> i32 {
        let probe = &self.container()[probe];
        let words = strings(&probe["exec"]["command"]);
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

#[test]
fn kubernetes_cluster_grows_to_five_shrinks_to_three_and_replaces_a_disk() {
    let Some(mut pods) = Pods::create() else { return };
    pods.scale(5);
    pods.wait_for_voters(5);
    pods.follow("for n in 4 3");
    pods.wait_for_voters(3);

    // A founder loses its disk. It must not create another cluster, or be ready as a learner.
    pods.running[0] = None;
    fs::remove_dir_all(pods.host.path(&pods.name(0))).unwrap();
    pods.start(0);
    wait_until("the new pod is ready", || (pods.probe(0, "readinessProbe") == 0).then_some(()));
    assert_ne!(pods.quorate(0, &["status", "--format", "json"]).json()["raft"], "learner");
    pods.running[1] = None;
    pods.quorate(0, &["append", "more", "--id", "more", "--timeout", "60s"]).ok();
    assert!(pods.quorate(0, &["tail"]).ok().contains("  kept\n"));
}

/// Three pods discover each other through their service name after they have swapped IP addresses. The Kubernetes probes
/// distinguish an agent that is starting or hung from one that only lacks a quorum.
#[test]
fn kubernetes_manifest_pods_form_one_cluster() {
    let Some(mut pods) = Pods::create() else { return };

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

    pods.assign_addresses([2, 3, 1, 4, 5]);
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
    pods.run_application();
}

#[test]
fn kubernetes_upgrade_replaces_a_pod_only_while_all_are_ready() {
    let spec = &of_kind("StatefulSet")["spec"];
    let partition = spec["updateStrategy"]["rollingUpdate"]["partition"].as_u64();
    assert!(partition >= spec["replicas"].as_u64(), "applying the manifest must restart no pod");
    let Some(mut pods) = Pods::create() else { return };
    pods.follow("for n in 2 1 0");
    assert!(pods.quorate(0, &["tail"]).ok().ends_with("  kept\n"));
}

#[test]
fn kubernetes_manifest_spreads_pods_only_over_untainted_nodes() {
    for constraint in list(&of_kind("StatefulSet")["spec"]["template"]["spec"]["topologySpreadConstraints"]) {
        assert_eq!(constraint["nodeTaintsPolicy"], "Honor");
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
