//! ImageLocality: prefers nodes that have the pod's images, by size and by how many other nodes have them too.

use crate::cluster::Cluster;
use crate::framework::{CycleState, MAX_NODE_SCORE, Plugin, Point, Reach};
use crate::node::NodeInfo;
use crate::pod::PodInfo;

pub struct ImageLocality;

const MIB: i64 = 1024 * 1024;
const MIN_THRESHOLD: i64 = 23 * MIB;
const MAX_THRESHOLD_PER_IMAGE: i64 = 1000 * MIB;
/// Up to this many images, every combination that a node may have is checked.
const MAX_ENUMERATED_IMAGES: usize = 4;

/// Normalizes a reference to the form in a node's status. Without a tag or digest, `latest` is implied.
fn with_tag(image: &str) -> String {
    if image.rfind(':') <= image.rfind('/') { format!("{image}:latest") } else { image.to_owned() }
}

/// The size of an image, scaled by the fraction of nodes that have it.
fn worth(image: &str, cluster: &Cluster) -> i64 {
    let Some(known) = cluster.image(image) else { return 0 };
    let spread = known.nodes as f64 / cluster.len().max(1) as f64;
    (known.size as f64 * spread) as i64
}

/// The score of a node whose scaled sizes of the pod's images sum to `bytes`.
fn points(bytes: i64, pod: &PodInfo) -> i64 {
    let most = MAX_THRESHOLD_PER_IMAGE * pod.template.images.len().max(1) as i64;
    MAX_NODE_SCORE * (bytes.clamp(MIN_THRESHOLD, most) - MIN_THRESHOLD) / (most - MIN_THRESHOLD)
}

/// The pod's images, each with its [`worth`].
#[derive(Clone)]
struct Images(Vec<(String, i64)>);

impl Plugin for ImageLocality {
    fn name(&self) -> &'static str {
        "ImageLocality"
    }

    fn points(&self) -> &'static [Point] {
        &[Point::Score]
    }

    /// The number of nodes that have an image rarely changes.
    fn reach(&self) -> Reach {
        Reach::Node
    }

    fn pre_score(
        &self,
        state: &mut CycleState,
        pod: &PodInfo,
        _nodes: &[crate::node::NodeId],
        cluster: &mut Cluster,
    ) -> bool {
        let images = pod.template.images.iter().map(|image| {
            let image = with_tag(image);
            let bytes = worth(&image, cluster);
            (image, bytes)
        });
        state.set(Images(images.collect()));
        true
    }

    /// Every added or removed node and every pull changes an image's scaled size, but in a large cluster that
    /// rarely changes a score.
    fn is_outdated(&self, state: &CycleState, pod: &PodInfo, cluster: &Cluster) -> bool {
        let Some(Images(images)) = state.get::<Images>() else { return false };
        if images.len() > MAX_ENUMERATED_IMAGES {
            return images.iter().any(|(image, bytes)| worth(image, cluster) != *bytes);
        }
        // The old and the new scaled size of each combination.
        let mut sums = [(0i64, 0i64); 1 << MAX_ENUMERATED_IMAGES];
        for (at, (image, then)) in images.iter().enumerate() {
            let now = worth(image, cluster);
            for without in 0..1usize << at {
                let sum = sums[without];
                sums[without + (1 << at)] = (sum.0.saturating_add(*then), sum.1.saturating_add(now));
            }
        }
        sums.iter().any(|&(then, now)| then != now && points(then, pod) != points(now, pod))
    }

    fn score(&self, state: &CycleState, pod: &PodInfo, node: &NodeInfo, _cluster: &Cluster) -> i64 {
        if node.node.images.is_empty() {
            return 0;
        }
        let images = state.get::<Images>().map(|images| images.0.as_slice()).unwrap_or_default();
        let present = images.iter().filter(|(image, _)| node.node.images.contains_key(image.as_str()));
        points(present.map(|(_, bytes)| *bytes).fold(0, i64::saturating_add), pod)
    }
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::*;
    use crate::plugins::test::check_scores;
    use crate::trial::Trial;

    #[test]
    fn scores() {
        // Nodes by the sizes in MiB of their images, which are named after them.
        let check = |nodes: &[&[i64]], spec: Value, expect: &[i64]| {
            let node = |sizes: &&[i64]| {
                let image = |size: &i64| {
                    json!({"names": [format!("x.io/{size}:latest"), format!("x.io/{size}:v1")],
                    "sizeBytes": size * MIB})
                };
                json!({"metadata": {}, "status": {"images": sizes.iter().map(image).collect::<Vec<_>>()}})
            };
            let nodes: tree::List = nodes.iter().map(node).collect();
            check_scores(ImageLocality, &nodes, &[], spec, Some(expect));
        };
        let of = |images: &[i64]| -> Value {
            images.iter().map(|size| json!({"name": "c", "image": format!("x.io/{size}")})).collect()
        };
        check(&[&[40, 300, 2000], &[250, 10]], of(&[40, 250]), &[0, 5]);
        check(&[&[40, 300, 2000], &[250, 10]], of(&[40, 300]), &[7, 0]);
        check(&[&[4000, 30], &[250, 10]], of(&[10, 4000]), &[100, 0]);
        check(&[&[4000, 30], &[250, 10], &[]], of(&[10, 4000]), &[66, 0, 0]);
        check(&[&[600, 40, 900], &[300, 600, 900], &[]], of(&[300, 600, 900]), &[32, 36, 0]);
        check(&[&[20, 30, 40], &[4000, 30]], of(&[30, 40]), &[1, 0]);
        let huge = [1 << 42, 3 << 41];
        check(&[&huge, &huge], of(&huge), &[100, 100]);
        let mounted =
            json!({"containers": of(&[30]), "volumes": [{"name": "v", "image": {"reference": "x.io/300"}}]});
        check(&[&[300, 600, 900], &[4000, 30]], mounted, &[6, 0]);
        let init = json!({"containers": of(&[30]), "initContainers": of(&[300])});
        check(&[&[40, 300, 2000], &[20, 30, 40]], init, &[6, 0]);
    }

    #[test]
    fn outdated_only_when_a_score_changes() {
        let node = |number: usize, has: bool| {
            let image = |name: &str| json!({"names": [name], "sizeBytes": 100 * MIB});
            let images = if has { json!([image("a:1"), image("b:1")]) } else { json!([]) };
            json!({"metadata": {"name": format!("n{number}")}, "status": {"images": images}})
        };
        let mut trial = Trial::new(Vec::new());
        for number in 0..128 {
            trial.set_node(&node(number, false));
        }
        let containers = json!([{"name": "a", "image": "a:1"}, {"name": "b", "image": "b:1"}]);
        let pod = trial.pod(json!({"metadata": {"name": "p"}, "spec": {"containers": containers}}));
        let mut state = CycleState::default();
        ImageLocality.pre_score(&mut state, &pod, &[], &mut trial.cluster);
        // The score first reaches 1 at 42.77 MiB, which is the scaled size of both images when 28 nodes have
        // them.
        for having in 1..=28 {
            trial.set_node(&node(having, true));
            assert_eq!(ImageLocality.is_outdated(&state, &pod, &trial.cluster), having == 28, "{having}");
        }
    }

    #[test]
    fn references() {
        for (image, expect) in [
            ("root", "root:latest"),
            ("root:tag", "root:tag"),
            ("x.io:5000/root", "x.io:5000/root:latest"),
            ("x.io/root@sha256:ab", "x.io/root@sha256:ab"),
        ] {
            assert_eq!(with_tag(image), expect);
        }
    }
}
