use std::io::{Read as _, Write as _};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use nix::sys::signal::Signal;
use nix::sys::socket::{Shutdown, SockaddrIn, getsockname, shutdown};
use traffic::{INGRESS_SETTINGS, Section, Serving, entry};

use crate::node::{Node, resolves, signal, until};

#[test]
fn restarts_fail_no_request_and_no_query() {
    if !prerequisites::has_root() {
        return;
    }
    let node = Node::new();
    let mut root = node.start();
    let dns = node.configure(&root);
    let (is_over, rounds) = (AtomicBool::new(false), AtomicUsize::new(0));
    std::thread::scope(|scope| {
        let clients = scope.spawn(|| {
            let mut lasting = node.connect().unwrap();
            while !is_over.load(SeqCst) {
                assert!(node.serves() && resolves(dns));
                if lasting.get("/").unwrap().contains("connection: close") {
                    lasting = node.connect().unwrap();
                }
                rounds.fetch_add(1, SeqCst);
            }
        });
        let some_rounds = || {
            let goal = rounds.load(SeqCst) + 10;
            until("the clients have gone on", || rounds.load(SeqCst) > goal || clients.is_finished());
        };
        some_rounds();
        let mut pid = node.successor_of(0);
        for restart in 0..6 {
            // The first has saved the configuration; the others are killed.
            if restart == 0 {
                root.stop()
            } else {
                drop(root)
            }
            some_rounds();
            root = node.start();
            assert_eq!(node.configure(&root), dns);
            pid = node.successor_of(pid);
        }
        is_over.store(true, SeqCst);
    });
}

#[test]
fn a_long_connection_outlives_the_replacement_of_its_process() {
    if !prerequisites::has_root() {
        return;
    }
    let node = Node::new();
    let root = node.start();
    node.configure(&root);
    let mut tunnel = node.connect().unwrap();
    assert!(tunnel.get("/tunnel").unwrap().starts_with("HTTP/1.1 101"));
    let (old, mut idle) = (node.successor_of(0), node.connect().unwrap());
    assert!(!idle.get("/").unwrap().contains("strict"));

    let settings = serde_json::json!({"httpsPort": 8443, "hsts": true, "hasAccessLog": true,
        "frontProxies": {"forwarded_headers": [], "proxy_protocol": []}});
    root.traffic.publish(Section::Ingress, false, vec![entry(INGRESS_SETTINGS, Some(settings))]);
    assert_eq!(idle.0.read(&mut [0]).unwrap(), 0, "the old process closes its idle connections");
    assert!(node.serves() && node.processes().len() == 2);
    let mut echo = [0];
    tunnel.0.get_mut().write_all(b"x").and_then(|()| tunnel.0.read_exact(&mut echo)).unwrap();
    assert_eq!(&echo, b"x");
    drop(tunnel);
    node.successor_of(old);
    until("the old process's last request is logged", || node.access_log.lock().unwrap().contains("/tunnel"));
}

#[test]
fn a_process_that_crashes_or_hangs_is_replaced_and_its_clients_wait() {
    if !prerequisites::has_root() {
        return;
    }
    let node = Node::new();
    let root = node.start();
    let dns = node.configure(&root);
    assert!(node.serves());
    let first = node.successor_of(0);
    signal(first, Signal::SIGKILL);
    until("it is gone", || !node.processes().contains(&first));
    assert!(node.serves() && resolves(dns));

    let second = node.successor_of(first);
    signal(second, Signal::SIGSTOP);
    let status = || std::fs::read_to_string(format!("/proc/{second}/status")).unwrap();
    until("it has stopped", || status().contains("State:\tT"));
    assert!(node.serves() && resolves(dns));
    signal(second, Signal::SIGCONT);
    node.successor_of(second);
    until("only its socket is left", || node.control_sockets().len() == 1);
    let metrics = root.runtime.block_on(root.traffic.metrics());
    assert!(
        metrics.contains("corten_dns_requests_total 1\n")
            && metrics.contains("corten_ingress_requests_total")
    );
}

#[test]
fn the_old_process_goes_on_if_the_new_one_cannot_start() {
    if !prerequisites::has_root() {
        return;
    }
    let node = Node::new();
    let root = node.start();
    let dns = node.configure(&root);
    assert!(node.serves());
    root.stop();
    let root = node.start_with("/bin/false");
    node.configure(&root);
    until("it is reported", || node.problem.lock().unwrap().is_some());
    assert!(node.serves() && resolves(dns));
}

#[test]
fn a_process_has_no_privileges_and_ends_with_its_cluster() {
    if !prerequisites::has_root() {
        return;
    }
    let node = Node::new();
    let root = node.start();
    node.configure(&root);
    assert!(node.serves());
    let pid = node.successor_of(0);
    for thread in std::fs::read_dir(format!("/proc/{pid}/task")).unwrap() {
        let status = std::fs::read_to_string(thread.unwrap().path().join("status")).unwrap();
        let ids = "\t61000\t61000\t61000\t61000\n";
        for line in
            [&format!("Uid:{ids}Gid:{ids}"), "CapPrm:\t0000000000000000", "NoNewPrivs:\t1", "Seccomp:\t2"]
        {
            assert!(status.contains(line), "{line}: {status}");
        }
    }
    assert_eq!(std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap(), "corten-traffic\n");
    assert!(!std::fs::read_to_string(format!("/proc/{pid}/environ")).unwrap().contains("PATH="));
    root.stop();
    assert!(node.serves());
    std::fs::remove_dir_all(node.path("data")).unwrap();
    until("it has exited", || node.processes().is_empty());
}

#[test]
fn no_process_runs_without_a_port() {
    if !prerequisites::has_root() {
        return;
    }
    let node = Node::new();
    let root = node.start();
    node.configure(&root);
    assert!(node.serves());
    root.traffic.set_ingress_ports(node.http.ip(), &[]);
    until("the port is closed", || node.connect().is_err());
    root.traffic.close_dns();
    until("the process has exited", || node.processes().is_empty());
}

#[test]
fn sockets_that_were_shut_down_are_replaced_with_their_process() {
    if !prerequisites::has_root() {
        return;
    }
    let node = Node::new();
    let root = node.start();
    let dns = node.configure(&root);
    assert!(node.serves() && resolves(dns));
    let old = node.successor_of(0);
    // It keeps its copies open.
    signal(old, Signal::SIGSTOP);
    let is_listener = |descriptor: &i32| {
        getsockname::<SockaddrIn>(*descriptor).is_ok_and(|it| [node.http, dns].contains(&it.into()))
    };
    // For UDP it takes effect, and reports that the socket is not connected.
    (0..4096).filter(is_listener).for_each(|descriptor| _ = shutdown(descriptor, Shutdown::Both));
    assert!(node.connect().is_err());
    until("a new process serves", || node.serves());
    assert!(resolves(dns) && std::net::TcpStream::connect(dns).is_ok());
}

#[test]
fn a_process_that_is_alone_says_what_it_serves_and_keeps_its_access_log() {
    if !prerequisites::has_root() {
        return;
    }
    let (node, runtime) = (Node::new(), tokio::runtime::Runtime::new().unwrap());
    let serving = || runtime.block_on(traffic::serving(&node.path("run")));
    assert_eq!(serving(), Serving::default());
    let root = node.start();
    node.configure(&root);
    assert!(node.serves());
    root.stop();
    assert_eq!(serving(), Serving { dns: true, ingress: true });
    node.connect().unwrap().get("/alone").unwrap();
    assert_eq!(serving(), Serving { dns: true, ingress: true });
    let _root = node.start();
    until("the request is logged", || node.access_log.lock().unwrap().contains("/alone"));
}
