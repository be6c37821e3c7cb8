//! The Go modules of the tests require one version of what they share. With two, the compiler's cache serves neither for all that
//! imports it: Kubernetes' client was compiled three times.

use std::collections::BTreeMap;
use std::path::Path;

use super::files::File;

/// A peer of the bench, with the libraries that it was released with. No test builds it.
const PEER: &str = "tests/kine/go.mod";

/// One breach for each module that is required in several versions.
pub(super) fn check(files: &[File]) -> Vec<String> {
    let mut required = BTreeMap::<&str, BTreeMap<&str, &Path>>::new();
    for file in files.iter().filter(|file| file.path.ends_with("go.mod") && file.path != Path::new(PEER)) {
        for (module, version) in file.text.lines().filter_map(requirement) {
            required.entry(module).or_default().entry(version).or_insert(&file.path);
        }
    }
    let breach = |(module, versions): (&str, BTreeMap<&str, &Path>)| {
        let places =
            Vec::from_iter(versions.iter().map(|(version, path)| format!("{version} in {}", path.display())));
        format!("{module} is {}: `go get` the newest in each, and `go mod tidy`", places.join(", "))
    };
    required.into_iter().filter(|(_, versions)| versions.len() > 1).map(breach).collect()
}

/// The module and its version, of a line as `go mod tidy` writes it.
fn requirement(line: &str) -> Option<(&str, &str)> {
    let line = line.strip_prefix("require ").or_else(|| line.strip_prefix('\t'))?;
    let (module, version) = line.split(" //").next()?.split_once(' ')?;
    (!version.contains("=>")).then_some((module, version))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_module_in_two_versions_is_named_with_both() {
        let file = |path: &str, text: &str| File { path: path.into(), text: text.to_owned() };
        let files = [
            file("tests/a/go.mod", "require (\n\tx.org/net v0.1.0 // indirect\n\tx.org/sys v0.3.0\n)\n"),
            file(
                "tests/b/go.mod",
                "require x.org/net v0.2.0\n\nreplace (\n\tx.org/sys => x.org/sys v0.3.0\n)\n",
            ),
            file(PEER, "require x.org/sys v0.1.0\n"),
        ];
        let breach = "x.org/net is v0.1.0 in tests/a/go.mod, v0.2.0 in tests/b/go.mod: `go get` the newest in each, and `go mod tidy`";
        assert_eq!(check(&files), [breach]);
    }
}
