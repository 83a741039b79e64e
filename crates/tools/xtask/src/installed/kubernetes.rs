//! Finds the Kubernetes programs that the Helm chart's tests need.

use std::ffi::OsString;

use super::capture;
use crate::checkout::Checkout;
use crate::{left_out, process};

/// The conda-forge packages, which Debian does not have.
const PACKAGES: [&str; 4] =
    ["etcd=3.4", "kubernetes-client=1.34", "kubernetes-helm=4.2", "kubernetes-server=1.34"];

/// Returns a `PATH` with helm, kubectl, etcd and kube-apiserver, installing them once if
/// `micromamba` is available. Without them the chart's tests skip themselves.
pub(super) fn search_path(checkout: &Checkout) -> anyhow::Result<OsString> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    if process::output_of("kube-apiserver", &["--version"]).is_some() {
        return Ok(path);
    }
    let prefix = checkout.target().join("kubernetes");
    let programs = prefix.join("bin");
    if !programs.join("kube-apiserver").exists() {
        let mut install = process::command("micromamba");
        install.args(["create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix"]);
        if let Err(error) = capture(install.arg(&prefix).args(PACKAGES)) {
            left_out::report(&format!(
                "the Helm chart: cannot install helm and an API server: {error}"
            ))?;
        }
    }
    Ok(std::env::join_paths(std::env::split_paths(&path).chain([programs]))?)
}
