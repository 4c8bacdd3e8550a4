//! Extracts the paths that a source file references, and resolves them from the crate root.

use std::collections::BTreeMap;

use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// Returns the paths that a module references outside `#[cfg(test)]`, each with its line number.
///
/// A path in this crate is relative to the crate root, whose own path is empty. Any other path
/// starts with `::`.
pub(crate) fn scan(text: &str, module: &str) -> Vec<(usize, String)> {
    let mut scanner = Scanner::default();
    // Scan twice, because a name can be used above the line that imports it.
    for _ in 0..2 {
        scanner.paths.clear();
        scanner.walk(text.parse().unwrap(), module);
    }
    scanner.paths
}

#[derive(Default)]
struct Scanner {
    /// The path of each name that the file declares with `mod` or imports from this crate.
    names: BTreeMap<String, String>,
    paths: Vec<(usize, String)>,
}

/// One path as written in the source. A grouped `use` yields several.
struct SourcePath {
    line: usize,
    path: Vec<String>,
    alias: String,
}

impl Scanner {
    fn walk(&mut self, tokens: TokenStream, module: &str) {
        let tokens: Vec<_> = tokens.into_iter().collect();
        let mut rest = tokens.as_slice();
        while let Some((token, after)) = rest.split_first() {
            rest = match (token, after) {
                (hash, [TokenTree::Group(attribute), after @ ..])
                    if is_punct(hash, '#') && is_cfg_test(attribute.stream()) =>
                {
                    skip_item(after)
                }
                (TokenTree::Ident(word), [TokenTree::Group(group), after @ ..])
                    if word == "pub" && is_visibility(group.stream()) =>
                {
                    after
                }
                (TokenTree::Ident(word), [TokenTree::Ident(name), body, after @ ..])
                    if word == "mod" =>
                {
                    let inner = join(module, &name.to_string());
                    self.names.insert(name.to_string(), inner.clone());
                    if let TokenTree::Group(body) = body {
                        self.walk(body.stream(), &inner);
                    }
                    after
                }
                (TokenTree::Ident(word), _) if word == "use" => {
                    let (tree, after) = read_path(after, &[]);
                    for written in tree {
                        if let Some(target) = self.resolve(&written, module) {
                            self.names.insert(written.alias, target);
                        }
                    }
                    after
                }
                (TokenTree::Ident(_), _) => {
                    let (tree, after) = read_path(rest, &[]);
                    // A single word is a local name, or was recorded where it was imported.
                    for written in tree.into_iter().filter(|written| written.path.len() > 1) {
                        self.resolve(&written, module);
                    }
                    after
                }
                // A path with a leading `::`, or the rest of one after generic arguments.
                (colon, [second, TokenTree::Ident(_), ..])
                    if is_punct(colon, ':') && is_punct(second, ':') =>
                {
                    let (tree, after) = read_path(after.split_at(1).1, &[]);
                    tree.iter()
                        .for_each(|written| self.record_external(written));
                    after
                }
                (TokenTree::Group(group), _) => {
                    self.walk(group.stream(), module);
                    after
                }
                _ => after,
            };
        }
    }

    /// Records a path. Returns it, relative to the crate root, if it leads into this crate.
    fn resolve(&mut self, written: &SourcePath, module: &str) -> Option<String> {
        let (head, mut rest) = written.path.split_first()?;
        let mut target = match head.as_str() {
            "crate" => String::new(),
            "self" => module.to_owned(),
            "super" => parent(module),
            name => {
                let Some(target) = self.names.get(name) else {
                    self.record_external(written);
                    return None;
                };
                target.clone()
            }
        };
        while let Some((_, after)) = rest.split_first().filter(|(next, _)| *next == "super") {
            target = parent(&target);
            rest = after;
        }
        let target = rest.iter().fold(target, |target, name| join(&target, name));
        self.paths.push((written.line, target.clone()));
        Some(target)
    }

    fn record_external(&mut self, written: &SourcePath) {
        let path = format!("::{}", written.path.join("::"));
        self.paths.push((written.line, path));
    }
}

fn is_cfg_test(attribute: TokenStream) -> bool {
    attribute.to_string().replace(' ', "") == "cfg(test)"
}

/// Skips an item, statement or field: everything through the first `;`, `,` or block. If that stops
/// early, the rest is checked like any other code.
fn skip_item(tokens: &[TokenTree]) -> &[TokenTree] {
    let is_end = |token: &TokenTree| match token {
        TokenTree::Group(group) => group.delimiter() == Delimiter::Brace,
        _ => is_punct(token, ';') || is_punct(token, ','),
    };
    let end = tokens.iter().position(is_end);
    tokens.split_at(end.map_or(tokens.len(), |end| end + 1)).1
}

/// Reads one path, or a tree such as `a::{b, c::d as e}`. Returns the paths and the remaining
/// tokens.
fn read_path<'t>(tokens: &'t [TokenTree], prefix: &[String]) -> (Vec<SourcePath>, &'t [TokenTree]) {
    let line = tokens.first().map_or(0, |token| token.span().start().line);
    let mut path = prefix.to_vec();
    let mut rest = tokens;
    loop {
        match rest {
            [TokenTree::Ident(name), after @ ..] => {
                path.push(name.to_string());
                rest = after;
            }
            [TokenTree::Group(group), after @ ..] if group.delimiter() == Delimiter::Brace => {
                let parts: Vec<_> = group.stream().into_iter().collect();
                let parts = parts.split(|token| is_punct(token, ','));
                return (
                    parts.flat_map(|part| read_path(part, &path).0).collect(),
                    after,
                );
            }
            _ => break,
        }
        match rest {
            [one, two, after @ ..] if is_punct(one, ':') && is_punct(two, ':') => rest = after,
            _ => break,
        }
    }
    if path.len() > 1 && path.last().is_some_and(|name| name == "self") {
        path.pop(); // `use a::{self, b}`
    }
    let mut alias = path.last().cloned();
    if let [TokenTree::Ident(word), TokenTree::Ident(other), after @ ..] = rest
        && word == "as"
    {
        alias = Some(other.to_string());
        rest = after;
    }
    let written = alias.map(|alias| SourcePath { line, path, alias });
    (written.into_iter().collect(), rest)
}

fn is_punct(token: &TokenTree, character: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == character)
}

/// Returns whether the tokens are a visibility such as `(crate)`, `(super)` or `(in a::path)`,
/// which is not an import.
fn is_visibility(tokens: TokenStream) -> bool {
    let words: Vec<_> = tokens.into_iter().map(|token| token.to_string()).collect();
    words.first().is_some_and(|word| word == "in")
        || matches!(&words[..], [word] if ["crate", "super", "self"].contains(&word.as_str()))
}

fn join(module: &str, name: &str) -> String {
    if module.is_empty() {
        name.to_owned()
    } else {
        format!("{module}::{name}")
    }
}

fn parent(module: &str) -> String {
    module
        .rsplit_once("::")
        .map_or("", |(parent, _)| parent)
        .to_owned()
}
