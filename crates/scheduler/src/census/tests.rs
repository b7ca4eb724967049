use apimachinery::labels::Selector;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use tree::{Value, json};

use super::*;
use crate::pod::Uid;
use crate::topology::Domain;
use crate::trial::Trial;

fn selected(selector: &str) -> Pods {
    let selection = Selection {
        namespaces: ["a".to_owned()].into(),
        namespace_selector: Selector::parse("team=x").unwrap(),
        selector: Selector::parse(selector).unwrap(),
    };
    Pods::Selected(vec![selection].into())
}

fn pod(name: &str, namespace: &str, app: &str, deleted: bool) -> Value {
    let mut meta = json!({"name": name, "namespace": namespace, "labels": {"app": app}});
    if deleted {
        meta["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    }
    json!({"metadata": meta, "spec": {"containers": []}})
}

fn node(name: &str, zone: Option<&str>) -> Value {
    let labels = zone.map_or(json!({}), |zone| json!({ "zone": zone }));
    json!({"metadata": {"name": name, "labels": labels}})
}

/// Checks the pods per zone, their minimum and the number of zones after each change.
#[test]
fn counts_follow() {
    let mut trial = Trial::new(Vec::new());
    let mut nodes = vec![node("n1", Some("z1")), node("n2", Some("z2")), node("n3", Some("z2"))];
    nodes.push(node("n4", None));
    nodes.iter().for_each(|node| _ = trial.set_node(node));
    trial.place(pod("p1", "a", "web", false), "n1");
    let key = trial.cluster.topology_key("zone");
    let question = CountQuery { pods: selected("app=web"), living: true, key, nodes: Nodes::default() };
    let counted = trial.cluster.count(question.clone());
    let check = |trial: &Trial, zones: [u32; 2], least: i64, domains: usize| {
        let count = trial.cluster.census().of(&counted);
        let at = |domain| count.in_domain(Domain(domain));
        let total: u32 = zones.iter().sum();
        assert_eq!(([at(0), at(1)], count.least(&[]), count.domains()), (zones, least, domains));
        assert_eq!(count.total(), u64::from(total));
    };
    check(&trial, [1, 0], 0, 2);
    trial.place(pod("p2", "a", "web", false), "n2");
    trial.place(pod("p3", "a", "web", false), "n3");
    trial.place(pod("p4", "a", "db", false), "n3");
    trial.place(pod("p5", "b", "web", false), "n3");
    trial.place(pod("p6", "a", "web", true), "n3");
    trial.place(pod("p7", "a", "web", false), "n4");
    check(&trial, [1, 2], 1, 2);
    // A namespace gets the selected label.
    trial.cluster.set_namespace("b", Some([("team".to_owned(), "x".to_owned())].into()));
    check(&trial, [1, 3], 1, 2);
    trial.cluster.set_namespace("b", None);
    check(&trial, [1, 2], 1, 2);
    // A node changes zone, is deleted, and returns.
    trial.set_node(&node("n3", Some("z1")));
    check(&trial, [2, 1], 1, 2);
    trial.cluster.remove_node("n1");
    trial.cluster.remove_node("n3");
    check(&trial, [0, 1], 1, 1);
    trial.set_node(&node("n1", Some("z1")));
    check(&trial, [1, 1], 1, 2);
    // The minimum with hypothetical pods added or removed.
    let least = |changes: &[(u32, i64)]| {
        let changes: Vec<_> = changes.iter().map(|(domain, more)| (Domain(*domain), *more)).collect();
        trial.cluster.census().of(&counted).least(&changes)
    };
    assert_eq!((least(&[(0, -1)]), least(&[(0, 2)]), least(&[(0, 2), (1, 1)])), (0, 1, 2));
    // An equal query reuses the existing count.
    let again = trial.cluster.count(question);
    assert!(Arc::ptr_eq(&again.0, &counted.0));
}

#[test]
fn domains_that_have_gone_take_no_room() {
    let mut trial = Trial::new(Vec::new());
    trial.set_node(&node("stays", Some("z")));
    let key = trial.cluster.topology_key("zone");
    let question = CountQuery { pods: selected("app=web"), living: true, key, nodes: Nodes::default() };
    let counted = trial.cluster.count(question);
    for round in 0..10 {
        let name = format!("n{round}");
        trial.set_node(&node(&name, Some(name.as_str())));
        trial.place(pod(&format!("p{round}"), "a", "web", false), &name);
        // The pods of nodes that had this domain number before still exist, but do not count.
        let count = trial.cluster.census().of(&counted);
        assert_eq!(([0, 1].map(|domain| count.in_domain(Domain(domain))), count.domains()), ([0, 1], 2));
        trial.cluster.remove_node(&name);
    }
    assert_eq!(trial.cluster.topology().domains(key), 2);
}

#[test]
fn hosts_of_terms() {
    let mut trial = Trial::new(Vec::new());
    trial.set_node(&node("n", None));
    let mut one = pod("p", "a", "web", false);
    let term = json!({"topologyKey": "zone", "labelSelector": {"matchLabels": {"app": "db"}}});
    one["spec"]["affinity"] =
        json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    let version = trial.cluster.census().version();
    trial.place(one, "n");
    trial.place(pod("q", "a", "web", false), "n");
    let hosts = |namespace, app| {
        trial.cluster.census().hosts().near(&trial.pod(pod("r", namespace, app, false))).len()
    };
    assert_eq!([hosts("a", "db"), hosts("a", "web"), hosts("b", "db")], [1, 0, 0]);
    trial.cluster.remove_pod(Uid::of("p"));
    assert!(trial.cluster.census().hosts().is_empty());
    assert_eq!(trial.cluster.census().version(), version + 2);
}

/// Placed pods may have hundreds of terms each, and every term is a query.
#[test]
fn many_questions() {
    let mut trial = Trial::new(Vec::new());
    trial.set_node(&node("n", None));
    let keys: Vec<_> = (0..2000).map(|key| trial.cluster.topology_key(&format!("k{key}"))).collect();
    let mut held = Vec::new();
    for app in 0..25 {
        let pods = selected(&format!("app=a{app}"));
        for key in &keys {
            let question =
                CountQuery { pods: pods.clone(), living: true, key: *key, nodes: Nodes::default() };
            held.push(trial.cluster.count(question));
        }
    }
    let census = trial.cluster.census();
    assert_eq!((census.queries.len(), census.layouts.len()), (held.len(), keys.len()));
}

#[test]
fn a_count_takes_memory_for_its_pods_and_not_for_the_nodes() {
    let entries = |nodes: usize| {
        let mut trial = Trial::new(Vec::new());
        (0..nodes).for_each(|at| _ = trial.set_node(&node(&format!("n{at}"), Some(&format!("z{at}")))));
        (0..30).for_each(|at| {
            trial.place(pod(&format!("p{at}"), "a", "web", false), &format!("n{}", nodes - 1 - at))
        });
        let key = trial.cluster.topology_key("zone");
        let question = CountQuery { pods: selected("app=web"), living: true, key, nodes: Nodes::default() };
        let counted = trial.cluster.count(question);
        trial.cluster.census().of(&counted).tally.len()
    };
    assert_eq!([entries(300), entries(3_000)], [60, 60]);
}

const SELECTORS: [&str; 7] =
    ["", "app=0", "app in (0,1)", "app!=1", "app,app=2", "app=1,app in (1,2)", "!app"];

fn any_query(trial: &mut Trial, [selector, namespaces, nodes]: [usize; 3]) -> CountQuery {
    let selection = Selection {
        namespaces: ["0", "1"].into_iter().take(namespaces % 3).map(String::from).collect(),
        namespace_selector: if namespaces < 3 {
            Selector::nothing()
        } else {
            Selector::parse("team=1").unwrap()
        },
        selector: Selector::parse(SELECTORS[selector]).unwrap(),
    };
    let chooser =
        trial.pod(json!({"metadata": {"name": "p"}, "spec": {"nodeSelector": {"zone": nodes.to_string()}}}));
    let key = trial.cluster.topology_key("zone");
    let nodes = if nodes < 2 { Nodes::default().accepted_by(&chooser.template) } else { Nodes::default() };
    CountQuery { pods: Pods::Selected(vec![selection].into()), living: selector % 2 == 0, key, nodes }
}

fn check_against_recount(trial: &Trial, counted: &CountHandle) {
    let (census, topology) = (trial.cluster.census(), trial.cluster.topology());
    let count = census.of(counted);
    let mut domains = BTreeMap::<Domain, u32>::new();
    for node in trial.cluster.nodes() {
        let pods =
            node.pods.iter().filter(|pod| count.question.includes(pod, census.namespaces())).count() as u32;
        let counts = count.question.nodes.include(node.id, &node.node, topology);
        let domain = topology.domain(count.question.key, node.id).filter(|_| counts);
        assert_eq!((count.on(node.id), count.place(node.id)), (pods, domain));
        domain.into_iter().for_each(|domain| *domains.entry(domain).or_default() += pods);
    }
    assert!(domains.iter().all(|(domain, pods)| count.in_domain(*domain) == *pods));
    let least = domains.values().min().map_or(0, |least| i64::from(*least));
    let total = u64::from(domains.values().sum::<u32>());
    assert_eq!((count.least(&[]), count.domains(), count.total()), (least, domains.len(), total));
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 24,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn counts_agree_with_a_recount(
        is_large: bool,
        steps in prop::collection::vec((0..10, 0..7usize, 0..6usize, 0..4usize), 100..150),
    ) {
        let mut trial = Trial::new(Vec::new());
        // These make the cluster large enough for sparse vectors, and for the index of nodes by label.
        (0..300).filter(|_| is_large).for_each(|at| _ = trial.set_node(&node(&format!("idle{at}"), None)));
        let mut held = Vec::new();
        for (action, a, b, c) in steps {
            let (name, pod_name) = (format!("n{b}"), format!("p{a}-{c}"));
            match action {
                0 | 1 => _ = trial.set_node(&node(&name, (c < 3).then(|| c.to_string()).as_deref())),
                2 => trial.cluster.remove_node(&name),
                3 => _ = trial.cluster.remove_pod(Uid::of(&pod_name)),
                4 => {
                    let labels = (c > 0).then(|| [("team".to_owned(), (c % 2).to_string())].into());
                    trial.cluster.set_namespace(&(a % 3).to_string(), labels);
                }
                5 | 6 => {
                    let question = any_query(&mut trial, [a, b, c]);
                    held.push(trial.cluster.count(question));
                    held.drain(..held.len().saturating_sub(4));
                }
                _ => {
                    // A pod keeps its node.
                    let pod = pod(&pod_name, &(a % 3).to_string(), &(b % 3).to_string(), b == 5);
                    trial.place(pod, &format!("n{}", (a + c) % 6));
                }
            }
            held.iter().for_each(|counted| check_against_recount(&trial, counted));
        }
    }
}
