//! `kubectl create job` and `kubectl create cronjob`.

use tree::{Value, json};

use super::generator::{self, container_command, create, object};
use crate::cli::{Args, Command, Flag};
use crate::object::ValueExt as _;
use crate::query::Query;
use crate::{Context, Result, fail, flags};

pub static JOB: Command = Command {
    usage: "NAME (--image=IMAGE [-- COMMAND [ARGUMENT…]] | --from=cronjob/NAME)",
    examples: &[
        ("Run a command to completion", "kubectl create job now --image=busybox -- date"),
        ("Run a CronJob's job at once", "kubectl create job backup-manual --from=cronjob/backup"),
    ],
    flags: &[
        &[
            Flag::string("image", "The container's image"),
            Flag::string("from", "Copy the job of this cronjob/NAME"),
        ],
        generator::FLAGS,
        flags::OUTPUT,
    ],
    run: Some(|context, args| {
        create(context, args, "failed to create job:", |args, name| job(context, args, name))
    }),
    ..Command::new("job", "Create a Job")
};

pub static CRON_JOB: Command = Command {
    aliases: &["cj"],
    usage: "NAME --image=IMAGE --schedule=SCHEDULE [-- COMMAND [ARGUMENT…]]",
    examples: &[
        ("Run an image every night", "kubectl create cronjob backup --image=backup --schedule='0 3 * * *'"),
        (
            "Run a command every hour",
            "kubectl create cronjob clock --image=busybox --schedule=@hourly -- date",
        ),
    ],
    flags: &[
        &[
            Flag::string("image", "The container's image (required)"),
            Flag::string("schedule", "When to run, in cron's format (required)"),
            Flag::string("restart", "The pods' restart policy: OnFailure (the default) or Never"),
        ],
        generator::FLAGS,
        flags::OUTPUT,
    ],
    run: Some(|context, args| {
        args.require(&["image", "schedule"])?;
        create(context, args, "failed to create cronjob:", |args, name| Ok(cron_job(args, name)))
    }),
    ..Command::new("cronjob", "Create a CronJob")
};

fn job_spec(args: &Args, name: &str, restart_policy: &str) -> Value {
    let container = json!({"name": name, "image": args.string("image"), "command": container_command(args)});
    json!({"template": {"spec": {"containers": [container], "restartPolicy": restart_policy}}})
}

fn cron_job(args: &Args, name: &str) -> Value {
    let restart_policy = Some(args.string("restart")).filter(|it| !it.is_empty()).unwrap_or("OnFailure");
    let template = json!({"metadata": {"name": name}, "spec": job_spec(args, name, restart_policy)});
    let spec = json!({"schedule": args.string("schedule"), "jobTemplate": template});
    object("batch/v1", "CronJob", name, json!({"spec": spec}))
}

fn job(context: &Context, args: &Args, name: &str) -> Result<Value> {
    let source = args.string("from");
    if args.string("image").is_empty() == source.is_empty() {
        fail!("either --image or --from must be specified");
    }
    if source.is_empty() {
        return Ok(object("batch/v1", "Job", name, json!({"spec": job_spec(args, name, "Never")})));
    }
    if !container_command(args).is_empty() {
        fail!("cannot specify --from and command");
    }
    match Query::from_flags(context, args, &[source.to_owned()])?.items()?.as_slice() {
        [item] => job_from_cron_job(name, &item.object),
        _ => fail!("from must be an existing cronjob"),
    }
}

fn job_from_cron_job(name: &str, cron_job: &Value) -> Result<Value> {
    let (group, version) = cron_job.group_version();
    if (group, cron_job.kind()) != ("batch", "CronJob") {
        fail!("unknown object type *{version}.{}", cron_job.kind());
    }
    let template = &cron_job["spec"]["jobTemplate"];
    let mut annotations = template["metadata"]["annotations"].as_object().cloned().unwrap_or_default();
    annotations.entry("cronjob.kubernetes.io/instantiate").or_insert("manual".into());
    let owner = json!({
        "apiVersion": "batch/v1",
        "kind": "CronJob",
        "name": cron_job.name(),
        "uid": cron_job["metadata"]["uid"],
        "controller": true,
    });
    let metadata = json!({"annotations": annotations, "labels": template["metadata"]["labels"], "ownerReferences": [owner]});
    Ok(object("batch/v1", "Job", name, json!({"metadata": metadata, "spec": template["spec"]})))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_from_a_cron_job_is_owned_by_it() {
        let from_own_cron_job = |args: &Args, name: &str| job_from_cron_job("manual", &cron_job(args, name));
        generator::check_cases(
            "cronjob",
            from_own_cron_job,
            &[
                ("--image=a", "/metadata/ownerReferences/0/name", "web"),
                ("--image=a", "/metadata/annotations", "{cronjob.kubernetes.io/instantiate:manual}"),
                ("--image=a", "/spec/template/spec/restartPolicy", "OnFailure"),
                ("--image=a -- sh -c date", "/spec/template/spec/containers/0/command", "[sh,-c,date]"),
            ],
        );
    }
}
