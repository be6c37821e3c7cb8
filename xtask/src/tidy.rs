//! The rules of the house that no other tool checks: file sizes, leftovers, machine paths, the first line of every crate,
//! the links and the table of contents of the documentation, and one version of each Go module.

mod files;
mod links;
mod modules;
mod rules;

use crate::context::Context;

/// Checks all files and reports every breach at once.
pub(crate) fn run(context: &Context) -> Result<(), String> {
    let files = files::read(&context.root)?;
    let mut problems: Vec<String> = files.iter().flat_map(rules::text).collect();
    problems.extend(links::check(&files, &context.root));
    problems.extend(modules::check(&files));
    if problems.is_empty() {
        return Ok(());
    }
    Err(format!("{} problems:\n{}", problems.len(), problems.join("\n")))
}
