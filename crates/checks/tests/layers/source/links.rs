//! Checks that every relative link in a Markdown file resolves, and so does every path to a page of
//! the manual in any other file.

use std::fs;
use std::path::Path;

/// Returns whether a path is not the project's own text: build output, installed packages, a node's
/// data, or the files of an earlier release, which never change.
fn is_skipped(path: &Path) -> bool {
    // Users choose the names of Cargo's target directory and of a Python environment.
    let markers = [
        ".rustc_info.json",
        "CACHEDIR.TAG",
        "pyvenv.cfg",
        "conda-meta",
    ];
    if markers.iter().any(|marker| path.join(marker).exists()) {
        return true;
    }
    let names = [
        ".git",
        "target",
        "node_modules",
        "highwater-data",
        "node.log",
    ];
    let is_release = path.parent().unwrap().ends_with("tests/compat") && path.is_dir();
    is_release || path.is_symlink() || names.iter().any(|name| path.ends_with(name))
}

fn is_markdown(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

/// Returns the lines of a Markdown text that are outside code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    text.lines().filter(move |line| {
        is_code ^= line.trim_start().starts_with("```");
        !is_code
    })
}

/// Returns the anchors that GitHub generates for the headings of a Markdown text.
fn anchors(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    for line in prose(text).filter(|line| line.starts_with('#')) {
        let mut name = line.trim_start_matches('#').trim().to_lowercase();
        name.retain(|c| c.is_alphanumeric() || "_- ".contains(c));
        let name = name.replace(' ', "-");
        let (mut anchor, mut repeats) = (name.clone(), 0);
        while found.contains(&anchor) {
            repeats += 1;
            anchor = format!("{name}-{repeats}");
        }
        found.push(anchor);
    }
    found
}

/// Returns the relative links of a Markdown text.
fn links(text: &str) -> Vec<&str> {
    let rests = prose(text).flat_map(|line| line.split("](").skip(1));
    let targets = rests.filter_map(|rest| Some(rest.split_once(')')?.0));
    targets.filter(|link| !link.contains([':', ' '])).collect()
}

/// Returns the paths of pages in any text, with their anchors. A part of a URL does not count.
fn page_paths(text: &str) -> Vec<&str> {
    let words = text.split(|c: char| !c.is_alphanumeric() && !"_-/.#".contains(c));
    let words = words.map(|word| word.trim_matches(['.', '/']));
    let is_page = |word: &&str| is_markdown(Path::new(word.split('#').next().unwrap()));
    let paths = words.filter(|word| word.starts_with("docs/"));
    paths.filter(is_page).collect()
}

/// Returns one line for each broken link under `root`, in order.
fn broken_links(root: &Path) -> Vec<String> {
    let mut pending = vec![root.to_owned()];
    let mut found = Vec::new();
    while let Some(file) = pending.pop() {
        if let Ok(entries) = fs::read_dir(&file) {
            let paths = entries.map(|entry| entry.unwrap().path());
            pending.extend(paths.filter(|path| !is_skipped(path)));
        }
        // Folders and binary files have no links.
        let text = fs::read_to_string(&file).unwrap_or_default();
        let (base, links) = if is_markdown(&file) {
            (file.parent().unwrap(), links(&text))
        } else {
            (root, page_paths(&text))
        };
        for link in links {
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if path.is_empty() {
                &file
            } else {
                &base.join(path)
            };
            let has_anchor =
                || anchors(&fs::read_to_string(target).unwrap()).contains(&anchor.into());
            if !target.exists() || (is_markdown(target) && !anchor.is_empty() && !has_anchor()) {
                let name = file.strip_prefix(root).unwrap().display();
                found.push(format!("{name}: {link}"));
            }
        }
    }
    found.sort();
    found
}

#[test]
fn every_link_resolves() {
    let found = broken_links(super::root());

    assert!(found.is_empty(), "\n{}", found.join("\n"));
}

#[test]
fn missing_file_or_heading_is_reported() {
    let root = tempfile::tempdir().unwrap();
    // The folder name is a variable, or `every_link_resolves` would check these paths.
    let docs = "docs";
    let page = "# A `b`, c\n## A b c\n```\n# Code\n[x](code.md)\n```\n\
                [x](#a-b-c) [x](a.md#a-b-c-1) [x](../run) [x](https://a/b) [x](#code) [x](b.md)";
    let script =
        format!("See {docs}/a.md#a-b-c, {docs}/a.md#d, https://a/{docs}/c.md and {docs}/b.md.");
    fs::create_dir(root.path().join(docs)).unwrap();
    fs::write(root.path().join(docs).join("a.md"), page).unwrap();
    fs::write(root.path().join("run"), script).unwrap();

    assert_eq!(
        broken_links(root.path()),
        [
            format!("{docs}/a.md: #code"),
            format!("{docs}/a.md: b.md"),
            format!("run: {docs}/a.md#d"),
            format!("run: {docs}/b.md"),
        ]
    );
}
