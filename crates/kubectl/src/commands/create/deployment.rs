//! `kubectl create deployment`.

use apimachinery::names::random_suffix;
use tree::{Value, json};

use super::generator::{self, container_command, create, object};
use crate::cli::{Args, Command, Flag};
use crate::{Result, fail, flags};

pub static COMMAND: Command = Command {
    aliases: &["deploy"],
    usage: "NAME --image=IMAGE [-- COMMAND [ARGUMENT…]]",
    description: "The pods get the label app=NAME, and one container per image, named after it.",
    examples: &[
        ("Run three pods", "kubectl create deployment web --image=nginx --replicas=3 --port=80"),
        (
            "Run another command than the image's",
            "kubectl create deployment idle --image=busybox -- sleep 3600",
        ),
    ],
    flags: &[
        &[
            Flag::list("image", "The image of a container (required)"),
            Flag::int("replicas", "The number of pods").short('r').default("1"),
            Flag::int("port", "The port that the first container declares").default("-1"),
        ],
        generator::FLAGS,
        flags::OUTPUT,
    ],
    run: Some(|context, args| {
        args.require(&["image"])?;
        let suffix = || random_suffix(5, &linux::time::SystemEntropy::default());
        create(context, args, "failed to create deployment:", |args, name| generate(args, name, suffix))
    }),
    ..Command::new("deployment", "Create a Deployment")
};

fn generate(args: &Args, name: &str, random_suffix: impl Fn() -> String) -> Result<Value> {
    let (images, command) = (args.list("image"), container_command(args));
    if images.len() > 1 && !command.is_empty() {
        fail!("cannot specify multiple --image options and command");
    }
    let container = |image: &String| {
        let last_segment = image.rsplit('/').next().unwrap_or_default();
        let mut name = last_segment.split([':', '@']).next().unwrap_or_default().to_owned();
        if name.contains(['_', '.']) {
            // The suffix keeps `a_b` and `a.b` apart.
            name = format!("{}-{}", name.replace(['_', '.'], "-"), random_suffix());
        }
        json!({"name": name, "image": image, "command": command})
    };
    let mut containers: Vec<Value> = images.iter().map(container).collect();
    if let (Some(first), port @ 0..) = (containers.first_mut(), args.int("port")) {
        first["ports"] = json!([{"containerPort": port}]);
    }
    let metadata = json!({"labels": {"app": name}});
    let spec = json!({
        "replicas": args.int("replicas"),
        "selector": {"matchLabels": {"app": name}},
        "template": {"metadata": metadata, "spec": {"containers": containers}},
    });
    Ok(object("apps/v1", "Deployment", name, json!({"metadata": metadata, "spec": spec})))
}

#[cfg(test)]
mod tests {
    #[test]
    fn containers_are_named_after_their_images() {
        let name = "/spec/template/spec/containers/0/name";
        super::generator::check_cases(
            "deployment",
            |args, name| super::generate(args, name, || "xxxxx".into()),
            &[
                ("--image=host:5000/team/app:1", name, "app"),
                ("--image=app@sha256:00", name, "app"),
                ("--image=my_app.v2", name, "my-app-v2-xxxxx"),
                ("--image=a -r0", "/spec/replicas", "0"),
                ("--image=a,b -- date", "", "cannot specify multiple --image options and command"),
            ],
        );
    }
}
