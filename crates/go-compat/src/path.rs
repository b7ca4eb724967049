//! Lexical operations on slash-separated paths, with the results of Go's package `path`.

/// The shortest equivalent path: no empty or `.` segments, and `..` only at the start of a relative path.
pub fn clean(path: &str) -> String {
    let is_absolute = path.starts_with('/');
    let mut kept = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." if kept.last().is_some_and(|last| *last != "..") => drop(kept.pop()),
            ".." if is_absolute => {}
            _ => kept.push(segment),
        }
    }
    match (is_absolute, kept.join("/")) {
        (true, joined) => format!("/{joined}"),
        (false, joined) if joined.is_empty() => ".".to_owned(),
        (false, joined) => joined,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn clean() {
        for (path, expect) in
            [("", "."), ("a/..", "."), ("/../a//b/./", "/a/b"), ("../a/../../b", "../../b"), ("//", "/")]
        {
            assert_eq!(super::clean(path), expect, "{path}");
        }
    }
}
