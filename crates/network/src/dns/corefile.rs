//! Parses the Corefile syntax of CoreDNS: a directive is the words of a line, and may have a block of nested
//! directives.

/// Where CoreDNS would find the keys of `coredns-custom` as files.
pub const MOUNT: &str = "/etc/coredns/custom/";
/// Server block, plugin, option, and one to spare.
const MAX_DEPTH: usize = 4;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Directive {
    /// Counted from 1.
    pub line: usize,
    /// Never empty.
    pub words: Vec<String>,
    pub block: Vec<Directive>,
}

/// # Errors
/// If the braces do not match.
pub fn parse(text: &str) -> Result<Vec<Directive>, String> {
    // The directives of the current block, and those of the blocks around it.
    let (mut current, mut outer) = (Vec::<Directive>::new(), Vec::new());
    for (words, line) in lines(text).zip(1..) {
        let mut is_new = true;
        for word in words {
            match word {
                "{" if current.is_empty() => return Err(format!("line {line}: a block has no name")),
                "{" if outer.len() == MAX_DEPTH => {
                    return Err(format!("line {line}: blocks are nested too deeply"));
                }
                "{" => outer.push(std::mem::take(&mut current)),
                "}" => {
                    let around =
                        outer.pop().ok_or_else(|| format!("line {line}: this }} closes no block"))?;
                    let block = std::mem::replace(&mut current, around);
                    if let Some(owner) = current.last_mut() {
                        owner.block.extend(block);
                    }
                }
                _ => {
                    if is_new {
                        current.push(Directive { line, ..Directive::default() });
                    }
                    if let Some(directive) = current.last_mut() {
                        directive.words.push(word.trim_matches('"').to_owned());
                    }
                }
            }
            is_new = matches!(word, "{" | "}");
        }
    }
    if outer.is_empty() { Ok(current) } else { Err("a } is missing".to_owned()) }
}

/// The words of each line, without comments.
pub fn lines(text: &str) -> impl Iterator<Item = Vec<&str>> {
    text.trim_start_matches('\u{feff}').lines().flat_map(|line| line.split('\r')).map(|line| {
        let content = line.split('#').next().unwrap_or_default();
        content.split_whitespace().flat_map(without_brace).filter(|word| !word.is_empty()).collect()
    })
}

/// Splits `hosts{`.
fn without_brace(word: &str) -> [&str; 2] {
    word.strip_suffix('{').map_or([word, ""], |name| [name, "{"])
}
