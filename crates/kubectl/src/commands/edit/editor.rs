//! Runs the user's editor on a temporary file.

use std::fs::File;
use std::io::{ErrorKind, IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use go_compat::quote;
use rustix::termios::{OptionalActions, tcgetattr, tcsetattr};

use crate::error::path_error;
use crate::{Result, fail, output};

/// Creates a file that only the user can read. It stays until it is removed by name.
pub fn create_file(text: &[u8], extension: &str) -> Result<PathBuf> {
    let file = tempfile::Builder::new().prefix("kubectl-edit-").suffix(extension).tempfile();
    let mut file = file.map_err(|error| path_error("open", std::env::temp_dir(), &error))?;
    file.write_all(text).map_err(|error| path_error("write", file.path(), &error))?;
    Ok(file.keep().map_err(|error| error.error)?.1)
}

pub fn launch(path: &Path) -> Result<()> {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let editor = variable("KUBE_EDITOR").or_else(|| variable("EDITOR")).unwrap_or_else(|| "vi".to_owned());
    let shell = variable("SHELL").unwrap_or_else(|| "/bin/bash".to_owned());
    let words = command_line(&editor, &shell, &path.to_string_lossy());
    let name = if needs_shell(&editor) { format!("{shell} -c {editor}") } else { editor };
    output::flush();
    // An editor that crashes leaves the terminal in raw mode.
    let terminal = File::open(if std::io::stdin().is_terminal() { "/dev/stdin" } else { "/dev/tty" }).ok();
    let settings = terminal.as_ref().and_then(|terminal| tcgetattr(terminal).ok());
    let status = Command::new(&words[0]).args(&words[1..]).status();
    if let Some((terminal, settings)) = terminal.zip(settings) {
        let _ = tcsetattr(terminal, OptionalActions::Now, &settings);
    }
    match status {
        Ok(status) if status.success() => Ok(()),
        Err(error) if error.kind() == ErrorKind::NotFound && !words[0].contains('/') => {
            fail!("unable to launch the editor {}", quote(&name))
        }
        _ => fail!("there was a problem with the editor {}", quote(&name)),
    }
}

fn needs_shell(editor: &str) -> bool {
    editor.contains(' ') && editor.contains(['"', '\'', '\\'])
}

/// Never empty.
fn command_line(editor: &str, shell: &str, path: &str) -> Vec<String> {
    if needs_shell(editor) {
        return vec![
            shell.to_owned(),
            "-c".to_owned(),
            format!("{editor} '{}'", path.replace('\'', r"'\''")),
        ];
    }
    editor.split(' ').chain([path]).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_an_editor_with_quotes_goes_through_the_shell() {
        for (editor, expected) in [
            ("vi", vec!["vi", "/t'$x"]),
            ("code --wait", vec!["code", "--wait", "/t'$x"]),
            ("sed -i 's/a b/c/'", vec!["sh", "-c", r"sed -i 's/a b/c/' '/t'\''$x'"]),
        ] {
            assert_eq!(super::command_line(editor, "sh", "/t'$x"), expected);
        }
    }
}
