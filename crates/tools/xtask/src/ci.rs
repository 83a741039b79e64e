//! Tests of `.ci/run`, with a script in place of cargo.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

const LONG_AGO: Duration = Duration::from_secs(1_000_000);

/// Writes a new clone with these files, all of the same old time, and runs `.ci/run` in it.
/// Returns the directory in which cargo was started.
fn run_in_new_clone(folder: &Path, files: &[(&str, &str)]) -> PathBuf {
    let clone = folder.join("clone");
    let _ = fs::remove_dir_all(&clone);
    for (name, text) in files.iter().chain(&[(".ci/run", include_str!("../../../../.ci/run"))]) {
        fs::create_dir_all(clone.join(name).parent().unwrap()).unwrap();
        fs::write(clone.join(name), text).unwrap();
        set_old_time(&clone.join(name));
    }
    // A child writes the script: a fork of another test could keep it open, and so unexecutable.
    let script = r#"printf '#!/bin/sh\npwd' > cargo && chmod +x cargo
        PATH=$PWD:$PATH XDG_CACHE_HOME=$PWD/cache bash clone/.ci/run"#;
    let output = Command::new("sh").args(["-ec", script]).current_dir(folder).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().trim().into()
}

fn set_old_time(file: &Path) {
    fs::File::open(file).unwrap().set_modified(SystemTime::UNIX_EPOCH + LONG_AGO).unwrap();
}

fn has_old_time(file: &Path) -> bool {
    fs::metadata(file).unwrap().modified().unwrap() == SystemTime::UNIX_EPOCH + LONG_AGO
}

#[test]
fn the_copy_equals_each_clone_and_only_changed_files_are_new() {
    let folder = std::env::temp_dir().join(format!("leveret-ci-{}", std::process::id()));
    let copy = run_in_new_clone(&folder, &[("same", "a"), ("changed", "a"), ("old/gone", "a")]);
    set_old_time(&copy.join("same"));
    set_old_time(&copy.join("changed"));
    fs::write(copy.join("left-by-a-test"), "a").unwrap();

    assert_eq!(run_in_new_clone(&folder, &[("same", "a"), ("changed", "b")]), copy);
    assert!(has_old_time(&copy.join("same")));
    assert!(!has_old_time(&copy.join("changed")));
    assert_eq!(fs::read_to_string(copy.join("changed")).unwrap(), "b");
    assert!(!copy.join("old").exists() && !copy.join("left-by-a-test").exists());
    fs::remove_dir_all(folder).unwrap();
}
