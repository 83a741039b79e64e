//! Reads the Helm releases of Flux, Argo CD, K3s, Helmfile and Kustomize: the chart of each, and
//! its values merged from all sources as Helm would.

use super::Document;
use super::objects::Objects;
use crate::paths::directory_of;
use crate::yaml::{self, at, flag_at, items, pairs, text_at};
use leveret_config::files::absolute;
use leveret_text::decode_text;
use serde_json::{Map, Value};
use std::path::{Path, PathBuf};

/// The maximum number of keys in the path of a single value. A longer one is not examined.
const PATH_KEYS_MAX: usize = 16;

/// A chart with its values.
pub(super) struct Release<'a> {
    /// The chart's name, URL or directory.
    pub(super) chart: String,
    /// Whether the chart is in a directory, so that its name does not tell its keys.
    pub(super) is_local: bool,
    pub(super) values: Value,
    /// The files that the values include.
    pub(super) files: Vec<&'a Document>,
    /// The parts of the release that the values do not cover.
    pub(super) gaps: Vec<String>,
    objects: Objects<'a>,
}

/// Returns the releases that a document describes.
pub(super) fn read<'a>(document: &Document, objects: Objects<'a>) -> Vec<Release<'a>> {
    let root = &document.root;
    let directory = directory_of(&document.file);
    let spec = &root["spec"];
    match document.kind() {
        "HelmRelease" => vec![flux(document, objects)],
        "Application" => argo(spec, objects),
        "ApplicationSet" => {
            let mut releases = argo(at(spec, "template.spec"), objects);
            for release in &mut releases {
                release.gaps.push("the values that its generators fill in".to_owned());
            }
            releases
        }
        // Flux has a source of the same kind.
        "HelmChart" if spec.get("sourceRef").is_none() => {
            vec![k3s(text_at(spec, "chart"), spec, objects)]
        }
        "HelmChartConfig" => vec![k3s(document.name(), spec, objects)],
        "" | "Kustomization" => {
            let listed = items(&root["releases"]).iter();
            let installed = listed.filter(|entry| flag_at(entry, "installed") != Some(false));
            let of_helmfile = installed.map(|entry| helmfile(entry, directory, objects));
            let charts = items(&root["helmCharts"]).iter();
            of_helmfile.chain(charts.map(|entry| kustomize(entry, directory, objects))).collect()
        }
        _ => Vec::new(),
    }
}

fn flux<'a>(document: &Document, objects: Objects<'a>) -> Release<'a> {
    let spec = &document.root["spec"];
    // The first version of the API has the chart's fields one level higher.
    let names = ["chart.spec.chart", "chart.name", "chart.path"].map(|path| text_at(spec, path));
    let mut release = Release::new(names.concat().as_str(), objects);
    release
        .note_unread(spec, &["chart.spec.valuesFile", "chart.spec.valuesFiles", "postRenderers"]);
    if let Some(reference) = spec.get("chartRef") {
        let kind = text_at(reference, "kind");
        let name = text_at(reference, "name");
        if let Some(source) = objects.in_any_namespace(kind, name) {
            let spec = &source.root["spec"];
            release.chart = [text_at(spec, "url"), text_at(spec, "chart")].concat();
            release.note_unread(spec, &["valuesFiles"]);
            release.files.push(source);
        } else {
            release.chart = format!("{name} for {}", document.name());
            release.gaps.push(format!("its chart, since {kind} {name} is not in these files"));
        }
    }
    let sources = items(&spec["valuesFrom"]);
    let is_single = |source: &&Value| source.get("targetPath").is_some();
    sources.iter().filter(|source| !is_single(source)).for_each(|source| release.add_flux(source));
    release.add_values(&spec["values"], "values");
    sources.iter().filter(is_single).for_each(|source| release.add_flux(source));
    release
}

fn argo<'a>(spec: &Value, objects: Objects<'a>) -> Vec<Release<'a>> {
    let sources = items(&spec["sources"]).iter().chain(spec.get("source"));
    let is_chart = |source: &&Value| {
        let is_packaged = text_at(source, "repoURL").starts_with("oci://");
        is_packaged || source.get("chart").is_some() || source.get("helm").is_some()
    };
    sources.filter(is_chart).map(|source| argo_source(source, objects)).collect()
}

fn argo_source<'a>(source: &Value, objects: Objects<'a>) -> Release<'a> {
    let url = text_at(source, "repoURL");
    let directory = text_at(source, "path");
    let mut release = match text_at(source, "chart") {
        "" if url.starts_with("oci://") => Release::new(url, objects),
        "" => Release { is_local: true, ..Release::new(directory, objects) },
        chart => Release::new(chart, objects),
    };
    let helm = &source["helm"];
    let in_repository = |path: &Path| absolute(path).components().skip(1).collect::<PathBuf>();
    if release.is_local {
        release.add_file_at(&in_repository(&Path::new(directory).join("values.yaml")));
    }
    for name in items(&helm["valueFiles"]).iter().filter_map(Value::as_str) {
        let path = match name.strip_prefix('$').and_then(|rest| rest.split_once('/')) {
            Some((_, below_root)) => Some(in_repository(Path::new(below_root))),
            None => release.is_local.then(|| in_repository(&Path::new(directory).join(name))),
        };
        if !path.is_some_and(|path| release.add_file_at(&path)) {
            release.miss(name);
        }
    }
    let inline = if helm["valuesObject"].is_null() { "values" } else { "valuesObject" };
    release.add_values(&helm[inline], inline);
    release.add_parameters(&helm["parameters"]);
    release.note_unread(source, &["helm.fileParameters", "plugin"]);
    release
}

fn k3s<'a>(chart: &str, spec: &Value, objects: Objects<'a>) -> Release<'a> {
    let mut release = Release::new(chart, objects);
    for key in ["valuesContent", "values"] {
        release.add_values(&spec[key], key);
    }
    pairs(&spec["set"]).for_each(|(path, value)| release.set(path, value.clone()));
    release.note_unread(spec, &["valuesSecrets", "chartContent"]);
    release
}

fn helmfile<'a>(entry: &Value, directory: &Path, objects: Objects<'a>) -> Release<'a> {
    let mut release = Release::new(text_at(entry, "chart"), objects);
    for source in items(&entry["values"]) {
        match source.as_str() {
            Some(name) => release.add_file_beside(directory, name),
            None => release.add_values(source, "values"),
        }
    }
    release.add_parameters(&entry["set"]);
    let others = ["inherit", "jsonPatches", "secrets", "setString", "strategicMergePatches"];
    release.note_unread(entry, &others);
    release
}

fn kustomize<'a>(entry: &Value, directory: &Path, objects: Objects<'a>) -> Release<'a> {
    let mut release = Release::new(text_at(entry, "name"), objects);
    let files = |key: &str| items(&entry[key]).iter().filter_map(Value::as_str);
    files("valuesFile").for_each(|name| release.add_file_beside(directory, name));
    release.add_values(&entry["valuesInline"], "valuesInline");
    files("additionalValuesFiles").for_each(|name| release.add_file_beside(directory, name));
    release.note_unread(entry, &["valuesMerge"]);
    release
}

impl<'a> Release<'a> {
    fn new(chart: &str, objects: Objects<'a>) -> Self {
        Self {
            chart: chart.trim_end_matches('/').to_owned(),
            is_local: chart.starts_with('.'),
            values: Map::new().into(),
            files: Vec::new(),
            gaps: Vec::new(),
            objects,
        }
    }

    /// Adds a mapping, or a text with one. `origin` names it in a gap.
    fn add_values(&mut self, values: &Value, origin: &str) {
        let parsed = match values {
            Value::String(text) => yaml::parse(text).map(|mut documents| documents.pop()),
            other => Ok(Some(other.clone())),
        };
        match parsed {
            Ok(None | Some(Value::Null)) => {}
            Ok(Some(mapping @ Value::Object(_))) => merge(&mut self.values, mapping),
            _ => self.gaps.push(format!("{origin}, which is a template or not valid YAML")),
        }
    }

    /// Adds an entry of Flux's `valuesFrom`.
    fn add_flux(&mut self, source: &Value) {
        let kind = text_at(source, "kind");
        let name = text_at(source, "name");
        let key = source["valuesKey"].as_str().unwrap_or("values.yaml");
        let origin = format!("{key} of {kind} {name}");
        let Some(bytes) = self.objects.data(kind, name).and_then(|mut data| data.remove(key))
        else {
            return self.miss(&origin);
        };
        let text = Value::from(decode_text(&bytes));
        match source["targetPath"].as_str() {
            Some(path) => self.set(path, text),
            None => self.add_values(&text, &origin),
        }
    }

    /// Adds the file whose path ends with `path`. Returns whether there is one.
    fn add_file_at(&mut self, path: &Path) -> bool {
        let Some(file) = self.objects.values_file(path) else { return false };
        merge(&mut self.values, file.root.clone());
        self.files.push(file);
        true
    }

    fn add_file_beside(&mut self, directory: &Path, name: &str) {
        if !self.add_file_at(&absolute(&directory.join(name))) {
            self.miss(name);
        }
    }

    /// Adds a list of `name` and `value`.
    fn add_parameters(&mut self, parameters: &Value) {
        for parameter in items(parameters) {
            self.set(text_at(parameter, "name"), parameter["value"].clone());
        }
    }

    /// Sets one value, as `helm --set` does.
    fn set(&mut self, path: &str, value: Value) {
        let is_plain = !path.contains(['[', '\\']) && path.split('.').count() <= PATH_KEYS_MAX;
        if !is_plain || value.is_null() {
            return self.gaps.push(format!("the value {path}"));
        }
        let nest = |inner, key: &str| Map::from_iter([(key.to_owned(), inner)]).into();
        merge(&mut self.values, path.rsplit('.').fold(value, nest));
    }

    fn miss(&mut self, source: &str) {
        self.gaps.push(format!("the values in {source}, which is not readable in these files"));
    }

    fn note_unread(&mut self, object: &Value, fields: &[&str]) {
        let present = fields.iter().filter(|field| !items(at(object, field)).is_empty());
        self.gaps.extend(present.map(|field| format!("its {field}")));
    }
}

/// Merges mappings key by key. Any other value replaces the earlier one.
fn merge(earlier: &mut Value, later: Value) {
    match (earlier, later) {
        (Value::Object(earlier), Value::Object(later)) => {
            for (key, value) in later {
                merge(earlier.entry(key).or_insert(Value::Null), value);
            }
        }
        (earlier, later) => *earlier = later,
    }
}
