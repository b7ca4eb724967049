//! `kubectl create poddisruptionbudget`.

use apimachinery::intstr::IntOrString;
use apimachinery::labels::LabelSelector;
use tree::{Value, json};

use super::generator::{self, create, object};
use crate::cli::{Args, Command, Flag};
use crate::{Result, error, fail, flags};

pub static COMMAND: Command = Command {
    aliases: &["pdb"],
    usage: "NAME --selector=SELECTOR (--min-available=N | --max-unavailable=N)",
    description: "The budget limits how many of the selected pods a drain may evict at a time.",
    examples: &[
        ("Keep two pods running", "kubectl create pdb web --selector=app=web --min-available=2"),
        ("Evict a quarter at most", "kubectl create pdb web --selector=app=web --max-unavailable=25%"),
    ],
    flags: &[
        &[
            Flag::string("selector", "The pods' labels"),
            Flag::string("min-available", "The number or percentage of pods that must stay available"),
            Flag::string("max-unavailable", "The number or percentage of pods that may be unavailable"),
        ],
        generator::FLAGS,
        flags::OUTPUT,
    ],
    run: Some(|context, args| create(context, args, "failed to create poddisruptionbudgets:", generate)),
    ..Command::new("poddisruptionbudget", "Create a PodDisruptionBudget")
};

fn generate(args: &Args, name: &str) -> Result<Value> {
    if args.string("selector").is_empty() {
        fail!("a selector must be specified");
    }
    let (flag, field, amount) = match (args.string("min-available"), args.string("max-unavailable")) {
        ("", "") => fail!("one of min-available or max-unavailable must be specified"),
        (amount, "") => ("min-available", "minAvailable", amount),
        ("", amount) => ("max-unavailable", "maxUnavailable", amount),
        _ => fail!("min-available and max-unavailable cannot be both specified"),
    };
    let digits = amount.strip_suffix('%').unwrap_or(amount);
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        fail!("invalid format specified for {flag}");
    }
    let selector = LabelSelector::parse(args.string("selector")).map_err(|error| error!("{error}"))?;
    let mut spec = json!({"selector": selector});
    spec[field] = json!(IntOrString::parse(amount));
    Ok(object("policy/v1", "PodDisruptionBudget", name, json!({"spec": spec})))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_budget_is_one_number_or_percentage() {
        super::generator::check_cases(
            "pdb",
            super::generate,
            &[
                (
                    "--selector=a=b --min-available=0",
                    "/spec",
                    "{minAvailable:0,selector:{matchLabels:{a:b}}}",
                ),
                ("--selector=a --max-unavailable=5%", "/spec/maxUnavailable", "5%"),
                ("--selector=a --max-unavailable=%", "", "invalid format specified for max-unavailable"),
                ("--selector=a", "", "one of min-available or max-unavailable must be specified"),
            ],
        );
    }
}
