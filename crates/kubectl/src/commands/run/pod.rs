//! The pod that the flags of `run` describe.

use apimachinery::names::is_env_var_name;
use tree::{Map, Value, json};

use crate::cli::Args;
use crate::commands::expose::{parse_labels, parse_ports};
use crate::object::ValueExt as _;
use crate::{Result, error, fail};

/// `--labels`, or else `run=NAME`.
pub fn labels(args: &Args, name: &str) -> Result<Map> {
    match args.string("labels") {
        "" => Ok([("run".to_owned(), Value::from(name))].into_iter().collect()),
        labels => parse_labels(labels),
    }
}

pub fn port(args: &Args) -> Result<Option<i32>> {
    match args.string("port") {
        "" => Ok(None),
        port => Ok(parse_ports(port)?.pop()),
    }
}

pub fn restart_policy(args: &Args) -> &str {
    match args.string("restart") {
        "" if args.bool("stdin") => "OnFailure",
        "" => "Always",
        policy => policy,
    }
}

fn environment(pairs: &[String]) -> Result<Vec<Value>> {
    let parse = |pair: &String| {
        let valid = pair.split_once('=').filter(|(name, _)| is_env_var_name(name).is_empty());
        valid
            .map(|(name, value)| json!({"name": name, "value": value}))
            .ok_or_else(|| error!("invalid env: {pair}"))
    };
    pairs.iter().map(parse).collect()
}

fn annotations(pairs: &[String]) -> Result<Map> {
    let (mut annotations, mut invalid) = (Vec::new(), Vec::new());
    for pair in pairs {
        match pair.split_once('=').filter(|(key, _)| !key.is_empty()) {
            Some((key, value)) => annotations.push((key.to_owned(), Value::from(value))),
            None => invalid.push(pair.as_str()),
        }
    }
    if !invalid.is_empty() {
        fail!("invalid annotations format: {}", invalid.join(", "));
    }
    Ok(annotations.into_iter().collect())
}

/// `words` are the container's arguments, or its command with `--command`.
pub fn build(args: &Args, name: &str, words: &[String]) -> Result<Value> {
    if name.is_empty() {
        fail!("Parameter: name is required");
    }
    let environment = environment(&args.list("env"))?;
    let (annotations, labels) = (annotations(&args.list("annotations"))?, labels(args, name)?);
    let mut container = json!({
        "name": name,
        "image": args.string("image"),
        "imagePullPolicy": args.string("image-pull-policy"),
        "env": Value::from(environment),
        "stdin": args.bool("stdin"),
        "stdinOnce": args.bool("stdin") && !args.bool("leave-stdin-open"),
        "tty": args.bool("tty"),
    });
    let words: Vec<Value> = words.iter().map(|word| word.as_str().into()).collect();
    container[if args.bool("command") { "command" } else { "args" }] = words.into();
    if let Some(port) = port(args)? {
        container["ports"] = json!([{"containerPort": port}]);
    }
    if args.bool("privileged") {
        *container.at(&["securityContext", "privileged"]) = true.into();
    }
    // The round trip drops the fields that are empty.
    crate::typed::normalize(&json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "labels": Value::from(labels), "annotations": Value::from(annotations)},
        "spec": {"containers": [container], "dnsPolicy": "ClusterFirst", "restartPolicy": restart_policy(args)},
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variable_needs_a_valid_name() {
        for (pair, expect) in
            [("A=b=c", Some("b=c")), ("A=", Some("")), ("A", None), ("=b", None), ("1 A=b", None)]
        {
            let parsed = environment(&[pair.to_owned()]).ok();
            assert_eq!(parsed.as_ref().map(|variables| variables[0]["value"].text()), expect, "{pair}");
        }
    }
}
