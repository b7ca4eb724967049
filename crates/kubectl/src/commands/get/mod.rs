//! `kubectl get`: prints objects as tables or in a format, once or as they change.

mod custom_columns;
mod formatted;
mod sort;
mod table;
mod tabulated;
mod watch;

use self::custom_columns::CustomColumns;
use self::table::TableOptions;
use crate::cli::{Args, Command, Flag};
use crate::flags::{self, DryRun};
use crate::formats::split_output;
use crate::printer::Printer;
use crate::query::Query;
use crate::rest::Request;
use crate::{Context, Error, Result, errln, fail, output};

pub static COMMAND: Command = Command {
    usage: "(TYPE[.VERSION][.GROUP] [NAME... | -l SELECTOR] | TYPE[.VERSION][.GROUP]/NAME... | -f FILE) [flags]",
    description: "Prints a table with the columns that the server chooses for each type. -o wide adds more columns, \
                  and -o custom-columns=HEADER:PATH,... or -o custom-columns-file=FILE chooses your own. The other \
                  formats print the objects themselves. `kubectl api-resources` lists the types.",
    examples: &[
        ("List the pods of all namespaces, with their nodes", "kubectl get pods -A -o wide"),
        ("Print one deployment as YAML", "kubectl get deployment web -o yaml"),
        ("Follow the pods with a label", "kubectl get pods -l app=web --watch"),
        ("Print one field", "kubectl get service web -o jsonpath='{.spec.clusterIP}'"),
    ],
    flags: &[
        flags::FILES,
        flags::OUTPUT,
        &[
            flags::ALL_NAMESPACES,
            flags::CHUNK_SIZE,
            flags::FIELD_SELECTOR,
            flags::SELECTOR,
            flags::SUBRESOURCE,
            Flag::bool("ignore-not-found", "Print nothing for an object that does not exist, and succeed"),
            Flag::list("label-columns", "Add a column for each of these labels").short('L'),
            Flag::bool("no-headers", "Leave out the header of a table"),
            Flag::bool("output-watch-events", "Print each change with its type: ADDED, MODIFIED or DELETED"),
            Flag::string("raw", "Print the response to a GET request for this path"),
            Flag::bool("server-print", "Let the server choose the columns; otherwise name and age")
                .default("true"),
            Flag::bool("show-kind", "Put the kind before each name"),
            Flag::bool("show-labels", "Add a column with all labels"),
            Flag::string("sort-by", "Sort by the string, number or quantity at this JSONPath"),
            Flag::bool("watch", "Print the objects, and then each change").short('w'),
            Flag::bool("watch-only", "Print only the changes"),
        ],
    ],
    run: Some(run),
    ..Command::new("get", "Print one or many objects")
};

const FORMATS: &str = "custom-columns,custom-columns-file,go-template,go-template-file,json,jsonpath,\
                       jsonpath-as-json,jsonpath-file,kyaml,name,template,templatefile,wide,yaml";

/// A format that needs the objects, and not the server's table.
enum ObjectFormat {
    Columns(CustomColumns),
    Printer(Printer),
}

impl ObjectFormat {
    fn from_flags(args: &Args) -> Result<ObjectFormat> {
        let output = args.string("output");
        let (name, argument) = split_output(output, args);
        Ok(match name {
            "custom-columns" | "custom-columns-file" if argument.is_empty() => {
                fail!("custom-columns format specified but no custom columns given")
            }
            "custom-columns" => {
                ObjectFormat::Columns(CustomColumns::from_list(argument, !args.bool("no-headers"))?)
            }
            "custom-columns-file" => ObjectFormat::Columns(CustomColumns::from_file(argument)?),
            _ if name.is_empty() || FORMATS.split(',').any(|format| format.eq_ignore_ascii_case(name)) => {
                ObjectFormat::Printer(Printer::from_flags(args, DryRun::None)?)
            }
            _ => fail!(
                "unable to match a printer suitable for the output format {}, allowed formats are: {FORMATS}",
                go_compat::quote(output)
            ),
        })
    }
}

fn run(context: &Context, args: &Args) -> Result<()> {
    let is_watch = args.bool("watch") || args.bool("watch-only");
    if !args.string("raw").is_empty() {
        return print_raw(context, args, is_watch);
    }
    let query = Query { type_selects_all: true, ..Query::from_flags(context, args, &args.positional)? };
    if !is_watch && query.arguments.is_empty() && !query.has_files() {
        errln!(
            "You must specify the type of resource to get. Use \"kubectl api-resources\" for a complete list of \
             supported resources.\n"
        );
        return Err(args.usage_error(
            "Required resource not specified.\nUse \"kubectl explain <resource>\" for a detailed description of that \
             resource (e.g. kubectl explain pods).",
        ));
    }
    let output = args.string("output");
    if args.bool("show-labels") && !matches!(output, "" | "wide") {
        fail!("--show-labels option cannot be used with {output} printer");
    }
    if output.starts_with("custom-columns") && !args.list("label-columns").is_empty() {
        fail!("--label-columns option cannot be used with {output} printer");
    }
    let is_table = output == "wide" || (output.is_empty() && args.string("template").is_empty());
    let table_options = is_table.then(|| TableOptions::from_flags(args));
    match table_options {
        _ if is_watch => watch::run(query, args, table_options),
        _ if args.bool("output-watch-events") => {
            fail!("--output-watch-events option can only be used with --watch or --watch-only")
        }
        Some(options) => tabulated::run(&query, args, &options),
        None => formatted::run(Query { latest: true, ..query }, args),
    }
}

fn print_raw(context: &Context, args: &Args, is_watch: bool) -> Result<()> {
    let location = args.string("raw");
    if !args.positional.is_empty() {
        fail!("arguments may not be passed when --raw is specified");
    } else if is_watch || !args.string("selector").is_empty() {
        fail!(
            "--raw may not be specified with other flags that filter the server request or alter the output"
        );
    } else if !args.string("output").is_empty() {
        fail!("--raw and --output are mutually exclusive");
    }
    let mut response = context.api()?.stream(Request::get(crate::raw::path_of(location)?))?;
    while let Some(chunk) = context.block_on(response.chunk())? {
        output::write(&chunk);
    }
    Ok(())
}

/// Drops the NotFound errors if `--ignore-not-found` is given.
fn without_ignored_errors(result: Result<()>, args: &Args) -> Result<()> {
    match result {
        _ if !args.bool("ignore-not-found") => result,
        Err(Error::Aggregate(errors)) => {
            Error::aggregate(errors.into_iter().filter(|error| !error.is_not_found()))
        }
        Err(error) if error.is_not_found() => Ok(()),
        _ => result,
    }
}
