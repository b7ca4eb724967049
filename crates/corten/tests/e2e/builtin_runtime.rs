//! The built-in container runtime: changing to it from containerd, its monitor, its images, and
//! `corten runtime`. All other tests with pods run on it too.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use cri::v1;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::cluster::{
    BackgroundProcess, CORTEN, Cluster, IMAGE, container_processes, eventually, find, run, step, stop,
};
use super::registry::Registry;
use super::runtime::{gzip, isolated, problems, small_image, write};
use super::task_panics;

const CONTAINER_ID: &str = "{.status.containerStatuses[0].containerID}";

fn apply_pod(c: &Cluster, name: &str, script: &str, spec: &str, container: &str) {
    c.apply(&format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec:\n  {spec}\n  terminationGracePeriodSeconds: 0\n  \
         volumes: [{{name: home, hostPath: {{path: {}}}}}, {{name: own, emptyDir: {{}}}}]\n  \
         containers:\n  - name: c\n    image: '{IMAGE}'\n    {container}\n    \
         volumeMounts: [{{name: home, mountPath: /home}}, {{name: own, mountPath: /own}}]\n    \
         command: [sh, -c, {script:?}]\n",
        c.home.display()
    ));
}

/// Waits until the pod's container runs in this runtime, and returns its ID.
fn running_in(c: &Cluster, pod: &str, runtime: &str) -> String {
    eventually(&format!("{pod} runs in {runtime}"), || {
        let id = c.field("default", &format!("pod/{pod}"), CONTAINER_ID).out;
        let id = id.strip_prefix(&format!("{runtime}://")).filter(|id| !container_processes(id).is_empty());
        id.map(str::to_owned).ok_or("not yet")
    })
}

/// The command lines that name the directory.
fn processes_of(directory: &Path) -> Vec<String> {
    let all = std::fs::read_dir("/proc").unwrap().flatten();
    let lines = all.filter_map(|process| std::fs::read_to_string(process.path().join("cmdline")).ok());
    lines
        .map(|line| line.replace('\0', " "))
        .filter(|line| line.contains(directory.to_str().unwrap()))
        .collect()
}

/// Whether a CNI plugin's agent finds the container's network namespace.
fn is_in_netns_dir(container: &str) -> bool {
    let identity = |path: &Path| std::fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    let pid = container_processes(container)[0];
    let namespace = identity(Path::new(&format!("/proc/{pid}/ns/net"))).unwrap();
    std::fs::read_dir("/var/run/netns").unwrap().flatten().any(|pin| identity(&pin.path()) == Some(namespace))
}

#[test]
fn a_node_changes_its_runtime_and_outlives_corten() {
    isolated(|| {
        let registry = Registry::start(None);
        let mirror = format!("--registry-mirror=mirrored.test=http://{}", registry.address);
        let c = Cluster::prepare(&[&mirror, "--runtime-handler=runsc=runc"]).unwrap();
        c.add_second_image();
        let nat = || run(Command::new(find("iptables").unwrap()).args(["-t", "nat", "-S"]), "").ok().out;
        let fetch = || run(Command::new("curl").args(["-sSm3", "--noproxy", "*", "127.0.0.1:8080/f"]), "");

        step("on containerd, a pod runs with a RuntimeClass that Corten has created");
        c.up_with(&["--runtime", "containerd"]).ok();
        c.until_field("default", "runtimeclass/runsc", "{.handler}", "runsc");
        let serve = "echo start >> /own/f; exec httpd -f -p 80 -h /own";
        apply_pod(
            &c,
            "web",
            serve,
            "runtimeClassName: runsc",
            "ports: [{containerPort: 80, hostPort: 8080}]",
        );
        let old = running_in(&c, "web", "containerd");
        assert!(is_in_netns_dir(&old));
        eventually("the host port", || fetch().is("start"));

        step("a killed containerd comes back, and no container is restarted");
        let file = c.dir.join("containerd/containerd.pid");
        let containerd = || std::fs::read_to_string(&file).ok()?.trim().parse::<i32>().ok();
        let killed = containerd().unwrap();
        kill(Pid::from_raw(killed), Signal::SIGKILL).unwrap();
        eventually("another containerd", || containerd().filter(|pid| *pid != killed).ok_or("none"));
        eventually("exec works again", || c.sh("default", "web", "echo here").is("here"));
        let only_copy = write(c.home.join("a.tar"), small_image("e2e.local/imported:1").to_bytes());
        c.corten(&["image", "import"], &[&only_copy]).ok();

        step("the node stays on containerd until it is told otherwise");
        stop(&c.dir);
        c.up().ok();
        assert_eq!(running_in(&c, "web", "containerd"), old);
        stop(&c.dir);
        c.up_with(&["--runtime", "builtin", "--pause-image", "a"]).fails().has(&["has no pause image"]);

        step("the built-in runtime takes over the images, and the pod with its emptyDir");
        c.up_with(&["--runtime", "builtin"]).ok();
        let web = running_in(&c, "web", "corten");
        assert!(is_in_netns_dir(&web));
        eventually("the host port", || fetch().is("start\nstart"));
        assert!(container_processes(&old).is_empty());
        assert!(!nat().contains("CNI-DN-"), "{}", nat());
        assert!(!processes_of(&c.dir).concat().contains("containerd"), "{:?}", processes_of(&c.dir));
        let images = c.corten(&["image", "ls"], &[]).ok().has(&["e2e.local/imported:1", IMAGE]);
        assert!(!images.out.contains("pause") && !problems(&c).contains("image"), "{images}{}", problems(&c));
        // Each start runs this program in a trial, and removes the trial's image.
        let idle = write(c.home.join("b.tar"), oci::pause("e2e.local/idle:1").unwrap().to_bytes());
        c.corten(&["image", "import"], &[&idle]).ok();

        step("while Corten is dead, one container logs and another exits");
        let count = "i=0; until [ -e /home/dead ]; do echo $((i+=1)); sleep 0.02; done; \
                     seq $((i+1)) $((i+20000)); echo end; touch /home/logged; sleep 100000";
        apply_pod(&c, "counter", &count.replace('$', "$$"), "", "");
        let exit = "until [ -e /home/logged ]; do sleep 0.1; done; echo last words; exit 7";
        apply_pod(&c, "job", exit, "restartPolicy: Never", "");
        let [counter, job] = ["counter", "job"].map(|pod| running_in(&c, pod, "corten"));
        let pid = c.pid();
        kill(Pid::from_raw(pid), Signal::SIGKILL).unwrap();
        let is_gone = |what: bool| if what { Ok(()) } else { Err("it runs") };
        eventually("Corten's end", || {
            is_gone(processes_of(&c.dir).iter().all(|line| !line.contains(" up ")))
        });
        write(c.home.join("dead"), "");
        eventually("the job's end", || is_gone(container_processes(&job).is_empty()));
        eventually("a start", || c.up().done());
        c.until_field("default", "pod/job", "{.status.containerStatuses[0].state.terminated.exitCode}", "7");
        assert_eq!(c.kubectl(&["logs", "job"]).ok().out, "last words\n");
        let log = c.kubectl(&["logs", "counter"]).ok().out;
        let numbers: Vec<usize> =
            log.strip_suffix("end\n").unwrap().lines().map(|it| it.parse().unwrap()).collect();
        assert!(numbers.len() >= 20000 && numbers.iter().copied().eq(1..=numbers.len()), "lines are missing");
        assert_eq!(
            [running_in(&c, "web", "corten"), running_in(&c, "counter", "corten")],
            [web.clone(), counter]
        );
        fetch().is("start\nstart").unwrap();

        step("corten image imports, pulls and removes");
        c.corten(&["image", "ls"], &[]).ok().has(&["e2e.local/idle:1"]);
        let twin = |name| gzip(&oci::pause(name).unwrap().env("A", "1").to_bytes());
        let [one, two] = ["e2e.local/same:1", "e2e.local/same:2"].map(twin);
        let cut = write(c.home.join("cut"), &one[..one.len() / 2]);
        let [one, two] = [("one", one), ("two", two)].map(|(name, bytes)| write(c.home.join(name), bytes));
        let output = c.corten(&["image", "import"], &[&one, &cut, &two]).fails().has(&[&format!("{cut}: ")]);
        assert_eq!(output.out, "e2e.local/same:1\ne2e.local/same:2\n");
        registry.push("app", "1", &small_image("app"));
        c.corten(&["image", "pull"], &["mirrored.test/app:1"]).is("mirrored.test/app:1").unwrap();
        c.corten(&["image", "rm"], &[IMAGE, "e2e.local/busybox:2"]).fails().has(&["uses it"]);
        c.corten(&["image", "rm"], &["e2e.local/same:1"]).ok();
        assert!(!c.corten(&["image", "ls"], &[]).ok().has(&["e2e.local/same:2"]).out.contains("same:1"));

        step("the node can go back");
        stop(&c.dir);
        c.up_with(&["--runtime", "containerd"]).ok();
        running_in(&c, "web", "containerd");
        eventually("the host port", || fetch().is("start\nstart\nstart"));
        assert!(container_processes(&web).is_empty());
        assert!(!processes_of(&c.dir).concat().contains("runtime-monitor"));
        assert!(nat().contains("CNI-DN-"), "{}", nat());
        c.corten(&["down"], &[]).ok();
        assert!(!nat().contains("CNI-"), "{}", nat());
        assert_eq!(processes_of(&c.dir), [""; 0]);
        assert!(!run(Command::new("nft").args(["list", "tables"]), "").ok().out.contains("corten"));
    });
}

#[test]
fn the_runtime_runs_alone_and_serves_its_socket() {
    isolated(|| {
        let home = tempfile::tempdir_in("/tmp").unwrap();
        let (socket, registry) = (home.path().join("cri.sock"), Registry::start(None));
        registry.push("app", "1", &oci::Image::new("app").busybox(&find("busybox").unwrap()).unwrap());
        let hosts =
            format!("[host.\"http://{}\"]\ncapabilities = [\"pull\", \"resolve\"]\n", registry.address);
        write(home.path().join("hosts/r.test/hosts.toml"), hosts);
        let runtime = || {
            let mut command = Command::new(CORTEN);
            command.current_dir(home.path()).args([
                "runtime",
                "--cgroup-driver=cgroupfs",
                "--socket=cri.sock",
            ]);
            command.args(["--root=root", "--state=state", "--cni-conf-dir=cni", "--hosts-dir=hosts"]);
            command
        };
        let process = BackgroundProcess::start(&mut runtime());
        eventually("the socket", || std::os::unix::net::UnixStream::connect(&socket));
        run(&mut runtime(), "").fails().has(&["already running"]);

        let namespaces =
            v1::NamespaceOption { network: v1::NamespaceMode::Node.into(), ..Default::default() };
        let context =
            v1::LinuxSandboxSecurityContext { namespace_options: Some(namespaces), ..Default::default() };
        let pod = v1::PodSandboxConfig {
            metadata: Some(v1::PodSandboxMetadata {
                name: "p".into(),
                uid: "u".into(),
                ..Default::default()
            }),
            linux: Some(v1::LinuxPodSandboxConfig { security_context: Some(context), ..Default::default() }),
            ..Default::default()
        };
        let id = tokio::runtime::Runtime::new().unwrap().block_on(async {
            let client = cri::Client::connect(socket.to_str().unwrap()).await.unwrap();
            assert!(client.condition("NetworkReady").await.unwrap().unwrap_err().contains("cni plugin"));
            let image = client.pull_image("r.test/app:1", None, None).await.unwrap();
            let sandbox = client.run_pod_sandbox(pod.clone(), "").await.unwrap();
            let container = v1::ContainerConfig {
                metadata: Some(v1::ContainerMetadata { name: "c".into(), attempt: 0 }),
                image: Some(v1::ImageSpec { image, ..Default::default() }),
                command: ["/bin/sleep", "100000"].map(String::from).into(),
                ..Default::default()
            };
            let id = client.create_container(&sandbox, container, pod).await.unwrap();
            client.start_container(&id).await.unwrap();
            id
        });
        process.signal(Signal::SIGTERM);
        assert!(eventually("its end", || process.ended()).success());
        assert!(!container_processes(&id).is_empty());

        step("each task panics, and the container goes on");
        let tasks = home.path().join("tasks.sock");
        let process = BackgroundProcess::start(runtime().env(task_panics::SOCKET_VARIABLE, &tasks));
        eventually("the socket", || std::os::unix::net::UnixStream::connect(&socket));
        task_panics::each_is_restarted(&tasks);
        task_panics::process_exits(&tasks, &task_panics::vital_tasks(&tasks), || {
            Ok((process.ended()?, process.err()))
        });
        assert!(!container_processes(&id).is_empty());

        run(runtime().arg("--cleanup"), "").ok();
        assert!(container_processes(&id).is_empty());
        assert_eq!(processes_of(home.path()), [""; 0]);
        assert_eq!(linux::mount::mounts_below(home.path()).unwrap().first(), None);
    });
}
