//! Compares two surfaces: released items must stay as they are, and new ones must be listed.

use std::collections::BTreeSet;

use super::ADDITIONS;
use super::surface::{Item, Surface};

/// Describes each released item or trait implementation that is gone or has another type.
pub(super) fn breaks(old: &Surface, new: &Surface) -> Vec<String> {
    let mut problems = Vec::new();
    for (path, was) in &old.items {
        match new.items.get(path) {
            None if is_in(was, new) => problems.push(format!("{path} is removed or hidden")),
            Some(is) if !accepts_callers(was, is, new) => {
                let was = signature(was);
                let is = signature(is);
                problems.push(format!("{path} changed from `{was}` to `{is}`"));
            }
            _ => {}
        }
    }
    // Braces mark a type or trait that users cannot name.
    let removed = old.implementations.difference(&new.implementations).filter(|i| !i.contains('{'));
    problems.extend(removed.map(|implementation| format!("`impl {implementation}` is removed")));
    problems
}

/// Describes each new item that `additions` does not list, and each wrong line of that list.
pub(super) fn growth(old: &Surface, new: &Surface, additions: &str) -> Vec<String> {
    let mut listed: BTreeSet<&str> =
        additions.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    let mut problems = Vec::new();
    let added =
        |(path, item): &(&String, &Item)| !old.items.contains_key(*path) && is_in(item, old);
    for (path, item) in new.items.iter().filter(added) {
        if !listed.remove(path.as_str()) {
            problems.push(format!(
                "{path} is new: make it private or `#[doc(hidden)]`, or list it in {ADDITIONS}"
            ));
        } else if item.is_exhaustive {
            problems.push(format!("{path} is meant for users, so it must be `#[non_exhaustive]`"));
        }
    }
    problems.extend(listed.iter().map(|path| format!("{ADDITIONS}: {path} is not a new item")));
    problems
}

/// False for a member of a type that `surface` lacks, because the type is reported instead.
fn is_in(item: &Item, surface: &Surface) -> bool {
    item.owner.as_ref().is_none_or(|owner| surface.items.contains_key(owner))
}

fn accepts_callers(was: &Item, is: &Item, new: &Surface) -> bool {
    let accepts = |(was_type, is_type): (&String, &String)| {
        was_type == is_type || (!is.is_trait_method && converts(was_type, is_type, new))
    };
    was.type_ == is.type_
        && was.parameters.len() == is.parameters.len()
        && was.parameters.iter().zip(&is.parameters).all(accepts)
}

/// Whether `parameter` is an `impl Into` that accepts `argument`. Conversions into the types of
/// other crates are unknown, and assumed to exist.
fn converts(argument: &str, parameter: &str, new: &Surface) -> bool {
    let target = parameter.strip_prefix("impl core::convert::Into<");
    target.and_then(|target| target.strip_suffix('>')).is_some_and(|target| {
        let from = format!("core::convert::From<{argument}> for {target}");
        let into = format!("core::convert::Into<{target}> for {argument}");
        target == argument
            || !(target.starts_with("leveret") || target.starts_with('{'))
            || new.implementations.contains(&from)
            || new.implementations.contains(&into)
    })
}

fn signature(item: &Item) -> String {
    if item.parameters.is_empty() {
        item.type_.clone()
    } else {
        format!("({}) -> {}", item.parameters.join(", "), item.type_)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use super::super::model::Model;
    use super::*;

    /// Documents the crates `leveret_low` and `leveret_high`, which may use the former.
    fn model(name: &str, [low, high]: [&str; 2]) -> Model {
        let root = std::env::temp_dir().join(format!("leveret-api-{name}-{}", std::process::id()));
        fs::create_dir_all(&root).unwrap();
        fs::write(root.join("leveret_low.rs"), low).unwrap();
        fs::write(root.join("leveret_high.rs"), high).unwrap();
        let rustdoc = concat!(env!("CARGO_MANIFEST_DIR"), "/api/rustdoc");
        for (program, arguments) in [
            ("rustc", "leveret_low.rs --emit=metadata --cap-lints=allow"),
            (rustdoc, "--test leveret_low.rs"),
            (rustdoc, "--test leveret_high.rs --extern leveret_low=libleveret_low.rmeta"),
        ] {
            let mut command = Command::new(program);
            command.args(["--edition=2024", "--crate-type=lib"]).args(arguments.split(' '));
            command.current_dir(&root).env("LEVERET_API_DIR", "json");
            assert!(command.status().unwrap().success(), "{arguments}");
        }
        let model = Model::read(&root.join("json")).unwrap();
        fs::remove_dir_all(root).unwrap();
        model
    }

    /// Checks that the problems start with the `expected` texts.
    fn check(name: &str, old: [&str; 2], new: [&str; 2], additions: &str, expected: &[&str]) {
        let old = Surface::of(&model(name, old), None);
        let new = Surface::of(&model(name, new), Some(&old));
        let problems = [breaks(&old, &new), growth(&old, &new, additions)].concat();
        assert_eq!(problems.len(), expected.len(), "{problems:#?}");
        for (problem, start) in problems.iter().zip(expected) {
            assert!(problem.starts_with(start), "{problems:#?}");
        }
    }

    #[test]
    fn a_type_may_move_to_another_crate_and_be_renamed_behind_an_alias() {
        let old = "pub struct A { pub n: u8 } impl A { pub fn new() -> Self { A { n: 0 } } }
            pub fn f(_: &[A]) {}";
        let low = "#![doc(hidden)] mod inner { pub struct B { pub n: u8 }
            impl B { pub fn new() -> B { B { n: 0 } } } } pub use inner::*;";
        let high = "pub type A = leveret_low::B; pub fn f(_: &[leveret_low::B]) {}";
        check("moved", ["#![doc(hidden)]", old], [low, high], "", &[]);
    }

    #[test]
    fn semver_checks_reaches_an_internal_crate_only_through_re_exports() {
        let crates = ["#![doc(hidden)] pub struct A;", "pub use leveret_low::A;"];
        let index = model("internal", crates).into_json()["index"].take();
        let roots = index["0"]["inner"]["module"]["items"].as_array().unwrap();
        let names: Vec<_> = roots.iter().map(|id| &index[id.to_string()]["name"]).collect();
        assert_eq!(names, ["leveret_high"]);
        assert!(index.as_object().unwrap().values().any(|item| item["name"] == "A"));
    }

    #[test]
    fn changed_types_and_removed_items_are_breaks() {
        let old = "pub struct A { pub n: u8 } pub enum E { V(u8) } pub type T = Vec<u8>;
            impl From<u8> for A { fn from(n: u8) -> A { A { n } } }
            pub fn f(_: Option<u8>) {} pub fn g() -> u8 { 0 } pub fn h() {}";
        let new = "pub struct A { pub n: u16 } pub enum E { V(u16) }
            pub fn f(_: Option<u16>) {} pub fn g() -> u16 { 0 } #[doc(hidden)] pub fn h() {}";
        let expected = [
            "leveret_low::A.n changed from `u8` to `u16`",
            "leveret_low::E::V.0 changed",
            "leveret_low::T is removed",
            "leveret_low::f() changed",
            "leveret_low::g() changed",
            "leveret_low::h() is removed or hidden",
            "`impl core::convert::From<u8> for leveret_low::A` is removed",
        ];
        check("changed", [old, ""], [new, ""], "", &expected);
    }

    #[test]
    fn a_parameter_may_become_impl_into_if_the_conversion_exists() {
        let old = "pub struct A; pub fn f(_: A) {} pub fn g(_: u8) {} pub fn h(_: u8) {}
            pub trait T { fn m(_: A); }";
        let new = "pub struct A; #[doc(hidden)] pub struct B;
            impl From<A> for B { fn from(_: A) -> B { B } }
            impl From<u8> for B { fn from(_: u8) -> B { B } }
            pub fn f(_: impl Into<B>) {} pub fn g(_: impl Into<A>) {} pub fn h(_: impl Into<B>) {}
            pub trait T { fn m(_: impl Into<B>); }";
        let expected = ["leveret_low::T::m changed", "leveret_low::g() changed"];
        check("into", [old, ""], [new, ""], "", &expected);
    }

    #[test]
    fn new_items_are_hidden_or_listed() {
        let new = "pub struct A; impl A { pub fn m() {} #[doc(hidden)] pub fn hidden() {} }
            #[doc(hidden)] impl A { pub fn in_hidden_block() {} }
            #[doc(hidden)] pub mod internal { pub struct I; pub struct J; } pub use internal::I;
            #[doc(hidden)] pub use internal::J; mod private { pub fn f() {} }
            #[non_exhaustive] pub enum Open { V } pub enum Closed { V } pub struct Unlisted(pub u8);";
        let additions = "# comment\nleveret_low::Open\nleveret_low::Closed\nleveret_low::A\n";
        let expected = [
            "leveret_low::A::m is new",
            "leveret_low::Closed is meant for users",
            "leveret_low::I is new",
            "leveret_low::Unlisted is new",
            "crates/tools/xtask/api/additions.txt: leveret_low::A is not a new item",
        ];
        check("new", ["pub struct A;", ""], [new, ""], additions, &expected);
    }
}
