//! `kubectl auth whoami`.

use std::fmt::Write as _;

use apimachinery::status::reason;
use http::Method;

use crate::cli::{Args, Command};
use crate::flags::{self, DryRun};
use crate::object::ValueExt as _;
use crate::output::escape_terminal;
use crate::policy_rules::go_list;
use crate::printer::Printer;
use crate::rest::Request;
use crate::tabwriter::{Layout, align};
use crate::{Context, Result, fail, out};

const NOT_ENABLED: &str = "the selfsubjectreviews API is not enabled in the cluster";

pub static COMMAND: Command = Command {
    examples: &[("Show your user name and groups", "kubectl auth whoami")],
    flags: &[flags::OUTPUT],
    run: Some(run),
    ..Command::new("whoami", "Show the identity that the server sees")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    let printer = Printer::from_flags(args, DryRun::None)?;
    let review = review(context)?;
    if args.is_set("output") || args.is_set("template") {
        return printer.print_typed(&review, "");
    }
    let user = &review["status"]["userInfo"];
    let mut table = "ATTRIBUTE\tVALUE\n".to_owned();
    for (label, value) in [
        ("Username", user["username"].text()),
        ("UID", user["uid"].text()),
        ("Groups", &go_list(user, "groups")),
    ] {
        if !matches!(value, "" | "[]") {
            let _ = writeln!(table, "{label}\t{value}");
        }
    }
    for (key, _) in user["extra"].entries() {
        let _ = writeln!(table, "Extra: {key}\t{}", go_list(&user["extra"], key));
    }
    out!("{}", align(&escape_terminal(&table), Layout::TABLE));
    Ok(())
}

fn review(context: &Context) -> Result<tree::Value> {
    for version in ["v1", "v1beta1", "v1alpha1"] {
        let api_version = format!("authentication.k8s.io/{version}");
        let request = Request::new(Method::POST, format!("/apis/{api_version}/selfsubjectreviews"));
        match context
            .api()?
            .json(request.json(&tree::json!({"apiVersion": api_version, "kind": "SelfSubjectReview"})))
        {
            Err(error) if error.is_not_found() => {}
            Err(error) if error.has_reason(reason::FORBIDDEN) => {
                fail!("{NOT_ENABLED} or you do not have permission to call it")
            }
            result => return result,
        }
    }
    fail!("{NOT_ENABLED}")
}
