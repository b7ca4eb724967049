//! `kubectl edit`, and the editing that `create --edit` and `apply edit-last-applied` share with it.

mod editor;
mod session;
mod text;

use self::session::{Purpose, Session};
use crate::cli::{Args, Command, Flag};
use crate::object::parse_json;
use crate::query::{Item, Query};
use crate::{Context, Result, fail, flags, last_applied};

pub const WINDOWS_LINE_ENDINGS: Flag =
    Flag::bool("windows-line-endings", "End the lines of the edited file with CRLF");

pub static COMMAND: Command = Command {
    usage: "(RESOURCE/NAME | -f FILENAME)",
    description: "Opens objects in $KUBE_EDITOR, $EDITOR or vi, and patches them with the changes.\n\n\
                  If the result is invalid, the editor opens again with the errors. After any other failure, the \
                  edited text stays in a file whose name is printed.",
    examples: &[
        ("Edit a service", "kubectl edit service/web"),
        ("Use another editor, and JSON", "KUBE_EDITOR=nano kubectl edit deployment/web -o json"),
        ("Edit the status", "kubectl edit deployment/web --subresource=status"),
    ],
    flags: &[
        flags::FILES,
        flags::OUTPUT,
        &[
            flags::VALIDATE,
            flags::SAVE_CONFIG,
            flags::SUBRESOURCE,
            flags::RECORD,
            flags::field_manager("kubectl-edit"),
            WINDOWS_LINE_ENDINGS,
            Flag::bool("output-patch", "Print the patch that is sent"),
        ],
    ],
    run: Some(run),
    ..Command::new("edit", "Edit objects in a text editor")
};

fn live_items(context: &Context, args: &Args) -> Result<Vec<Item>> {
    let query = Query::from_flags(context, args, &args.positional)?;
    Query { latest: true, type_selects_all: true, validate: false, ..query }.items()
}

fn run(context: &Context, args: &Args) -> Result<()> {
    let session = Session::new(context, args, Purpose::Patch)?;
    let items = live_items(context, args)?;
    if items.is_empty() {
        fail!("edit cancelled, no objects found");
    }
    session.edit(&items)
}

/// `apply edit-last-applied`.
pub fn edit_last_applied(context: &Context, args: &Args) -> Result<()> {
    let session = Session::new(context, args, Purpose::LastApplied)?;
    let mut items = Vec::new();
    for item in live_items(context, args)? {
        if let Some(configuration) = last_applied::get(&item.object) {
            items.push(Item { object: parse_json(configuration.as_bytes())?, ..item });
        }
    }
    if items.is_empty() {
        fail!(
            "no last-applied-configuration annotation found on resources, to create the annotation, use command \
             `kubectl apply set-last-applied --create-annotation`"
        );
    }
    session.edit(&items)
}

/// `create --edit`: opens each object of `-f` in turn, and creates it if it was changed.
pub fn edit_and_create(context: &Context, args: &Args) -> Result<()> {
    let session = Session::new(context, args, Purpose::Create)?;
    let query = Query { validate: false, ..Query::from_flags(context, args, &[])? };
    query.visit(|item| session.edit(&[item]))
}
