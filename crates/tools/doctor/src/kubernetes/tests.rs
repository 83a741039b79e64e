//! Tests the findings for manifests and for the values of charts.

use crate::report::Status;
use crate::tests::{HOST, assert_has, lines, of_files};
use crate::{Report, TEXT_BYTES_MAX, directory, examine_manifests};
use leveret_config::testing::Tree;
use std::io::Read as _;

const STATEFUL_SET: &str = "kind: StatefulSet
metadata: {name: mq, namespace: shop}
spec:
  replicas: 3
  volumeClaimTemplates: [{metadata: {name: data}}]
  template:
    spec:
      volumes:
      - {name: conf, configMap: {name: conf}}
      - name: app
        projected: {sources: [{secret: {name: app, items: [{key: d, path: defs.json}]}}]}
      containers:
      - {name: metrics, image: kbudde/rabbitmq-exporter, command: [erl, -x]}
      - name: mq
        image: rabbitmq:3.13
        envFrom: [{prefix: RABBITMQ_, configMapRef: {name: env}}]
        env:
        - {name: KEY, value: channel_max_per_node}
        - {name: RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS, value: -rabbit $(KEY) 9}
        - name: RABBITMQ_ERLANG_COOKIE
          valueFrom: {secretKeyRef: {name: elsewhere, key: cookie}}
        volumeMounts:
        - {name: conf, mountPath: /etc/rabbitmq/conf.d/20.conf, subPath: main}
        - {name: app, mountPath: /app}
        - {name: data, mountPath: /var/lib/rabbitmq}
        readinessProbe: &probe
          exec: {command: [rabbitmq-diagnostics, --erlang-cookie, s3_cret, -q, maybe_stuck]}
        livenessProbe: *probe
        lifecycle:
          preStop: {exec: {command: [sh, -c, \"rabbitmq-upgrade drain; rabbitmqctl eval 'a().'\"]}}
---
kind: List
items:
- kind: ConfigMap
  metadata: {name: conf, namespace: shop}
  data: {main: \"load_definitions = /app/defs.json\\nhipe_compile = true\"}
- kind: ConfigMap
  metadata: {name: conf, namespace: other}
  data: {main: heartbeat = often}
- {kind: ConfigMap, metadata: {name: env}, data: {ENABLED_PLUGINS: rabbitmq_trust_store}}
- kind: Secret
  metadata: {name: app}
  data: {d: eyJ2aG9zdHMiOlt7Im5hbWUiOiJhIn0seyJuYW1lIjoiYiJ9XX0=}
";

fn of_input(text: &str) -> (String, Report) {
    let report = examine_manifests("input", text.as_bytes(), HOST).unwrap();
    (lines(&report), report)
}

#[test]
fn stateful_set_gets_its_variables_files_probes_and_volumes() {
    let (lines, report) = of_input(STATEFUL_SET);
    assert_has(
        &lines,
        &[
            ("unsupported configuration", "channel_max_per_node (RABBITMQ_SERVER_ADDITIONAL"),
            ("unsupported plugins", "rabbitmq_trust_store"),
            ("unsupported commands: `rabbitmq-diagnostics maybe_stuck`", "StatefulSet mq in input"),
            ("unsupported commands: `rabbitmqctl eval`", "StatefulSet mq"),
            ("differs configuration", "hipe_compile"),
            ("differs data: a persistent volume", "StatefulSet mq"),
            ("differs queues", "3.x"),
            ("works cluster", "3 nodes"),
            ("works commands", "drain"),
            ("works configuration", ": /etc/rabbitmq/conf.d/20.conf"),
            ("works definitions: importable vhosts: 2", ": /app/defs.json"),
        ],
    );
    assert_eq!(report.count(Status::Unsupported), 4, "{lines}");
    assert!(report.text().contains("Secret elsewhere of StatefulSet mq"));
    assert!(!report.text().contains("s3_cret") && !report.text().contains("leveret-doctor"));
}

#[test]
fn encodings_and_separate_files_give_the_same_findings() {
    let expected = of_input(STATEFUL_SET).0;
    let windows = format!("\u{feff}{}", STATEFUL_SET.replace('\n', "\r\n"));
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let joined = STATEFUL_SET.replace("---\n", "---\n\u{feff}");
    for bytes in [windows.as_bytes(), &utf16, joined.as_bytes()] {
        assert_eq!(lines(&examine_manifests("input", bytes, HOST).unwrap()), expected);
    }
    let (set, objects) = STATEFUL_SET.split_once("---\n").unwrap();
    let other = objects.replace("hipe_compile = true", "heartbeat = often");
    let (lines, _) =
        of_files(&[("a/stack.yml", set), ("a/objects.yaml", objects), ("b/objects.yaml", &other)]);
    assert_eq!(lines.replace("a/stack.yml", "input"), expected);
}

#[test]
fn files_that_an_init_container_copies_are_examined_and_tools_are_not_brokers() {
    let text = "kind: Pod\nmetadata: {name: mq}\nspec:
  volumes: [{name: conf, configMap: {name: conf}}, {name: data, emptyDir: {}}]
  initContainers: [{image: busybox, command: [cp, -r, /in, /out]}]
  containers: [{image: rabbitmq, volumeMounts: [{name: data, mountPath: /var/lib/rabbitmq}]}]
---\nkind: ConfigMap\nmetadata: {name: conf}
data: {rabbitmq.conf: hipe_compile = true, enabled_plugins: '[rabbitmq_trust_store].'}
---\nkind: Job\nmetadata: {name: setup}
spec: {template: {spec: {containers: [{image: 'rabbitmq:3', args: [rabbitmqctl, force_gc]}]}}}";
    let (lines, _) = of_input(text);
    assert_has(
        &lines,
        &[
            ("differs configuration", "hipe_compile"),
            ("unsupported plugins", "rabbitmq_trust_store"),
            ("unsupported commands: `rabbitmqctl force_gc`", "Job setup"),
        ],
    );
    assert!(!lines.contains("3.x") && !lines.contains("persistent volume"), "{lines}");
}

#[test]
fn refused_values_of_secrets_are_not_shown() {
    let pod = "kind: Pod\nspec:\n  volumes: [{name: s, secret: {secretName: files}}]
  containers:\n  - image: rabbitmq\n    envFrom: [{secretRef: {name: env}}]
    volumeMounts: [{name: s, mountPath: /etc/rabbitmq}]\n";
    let variables = "kind: Secret\nmetadata: {name: env}\nstringData: {A: s3cret}";
    for data in [
        "rabbitmq.conf: heartbeat = $(A)",
        "rabbitmq.conf: 'default_pass: s3cret'",
        "advanced.config: '[{rabbit, [{default_pass, x s3cret}]}].'",
    ] {
        let files = format!("kind: Secret\nmetadata: {{name: files}}\nstringData:\n  {data}");
        let (lines, report) = of_input(&format!("{pod}---\n{variables}\n---\n{files}"));
        assert!(lines.contains("unsupported configuration"), "{data}");
        assert!(!report.json().to_string().contains("s3cret"), "{lines}");
        assert_eq!(lines.contains("***"), data.contains("$(A)"), "{lines}");
    }
}

#[test]
fn cluster_of_the_operator_is_examined_with_its_override() {
    let text = "kind: RabbitmqCluster\nmetadata: {name: mq}\nspec:
  replicas: 2\n  tls: {secretName: tls}
  rabbitmq:\n    additionalPlugins: [rabbitmq_trust_store]\n    additionalConfig: hipe_compile = true
  override: {statefulSet: {spec: {template: {spec: {containers: [
    {name: rabbitmq, startupProbe: {exec: {command: [rabbitmqctl, eval, 'a().']}}}]}}}}}";
    let (lines, report) = of_input(text);
    assert_has(
        &lines,
        &[
            ("unsupported plugins", "rabbitmq_trust_store"),
            ("unsupported commands", "RabbitmqCluster mq"),
            ("differs cluster", "two nodes"),
            ("differs configuration", "hipe_compile"),
            ("differs data", "RabbitmqCluster mq"),
            ("works tls", "AMQP"),
        ],
    );
    assert_eq!(report.count(Status::Unsupported), 2, "{lines}");
    let (_, report) = of_input("kind: RabbitmqCluster\nspec: {persistence: {storage: 0Gi}}");
    assert_eq!(report.count(Status::Unsupported) + report.count(Status::Differs), 0);
}

const VALUES: &str = "auth: {password: s3cret}
replicaCount: 3
extraPlugins: rabbitmq_trust_store rabbitmq_shovel
loadDefinition: {enabled: true, existingSecret: defs}
extraSecrets:
  defs: {load_definition.json: '{\"vhosts\": [{\"name\": \"a\"}]}'}
extraConfiguration: |-
  default_vhost = {{ .Release.Name }}
  {{- if .Values.other }}
  heartbeat = often
  {{- end }}
  channel_max_per_node = 9
";

#[test]
fn values_are_found_alone_as_a_dependency_and_in_a_release() {
    let indented =
        |n: usize| VALUES.lines().map(|it| format!("{:n$}{it}\n", "")).collect::<String>();
    let release = "kind: HelmRelease\nspec:\n  chart: {spec: {chart: rabbitmq}}\n  values:\n";
    let umbrella = format!("image: {{repository: shop}}\nrabbitmq:\n{}", indented(2));
    for text in [VALUES.to_owned(), umbrella, format!("{release}{}", indented(4))] {
        let (lines, report) = of_files(&[("values.yaml", &text)]);
        assert_has(
            &lines,
            &[
                ("unsupported configuration", "extraConfiguration.conf:5)"),
                ("unsupported plugins", ": rabbitmq_trust_store"),
                ("differs data", "values.yaml"),
                ("differs image", "Bitnami"),
                ("works cluster", "3 nodes"),
                ("works definitions", "vhosts: 1"),
            ],
        );
        assert_eq!(report.count(Status::Unsupported), 2, "{lines}");
    }
}

#[test]
fn values_of_other_charts_are_read() {
    for text in [
        "additionalPlugins: [rabbitmq_mqtt]\nconfig: {extraConfiguration: hipe_compile = true}",
        "plugins: [rabbitmq_mqtt]\ncustomConfig: hipe_compile = true",
        "rabbitmqUsername: a\nrabbitmqMQTTPlugin: {enabled: yes}\nextraConfig: hipe_compile = true",
    ] {
        let (lines, _) = of_files(&[("rabbitmq-values.yaml", text)]);
        assert_has(&lines, &[("works plugins", "mqtt"), ("differs configuration", "hipe")]);
        assert!(!lines.contains("Bitnami"), "{lines}");
    }
}

#[test]
fn templates_and_other_yaml_are_refused_with_the_reason() {
    let render = "rendered first, as in `helm template";
    for (path, text, reason) in [
        ("templates/mq.yaml", "{{- if .Values.rabbitmq }}\nkind: Pod\n{{- end }}", render),
        ("rabbitmq.yaml", "kind: Pod\nmetadata:\n  name: {{ .Release.Name }}", render),
        ("rabbitmq.yaml", "kind: Pod\nspec: {containers: [{image: '{{ image }}'}]}", render),
        ("mq.yaml", "kind: Secret\nrabbitmq: 's3cret\n", "is not valid YAML"),
        ("values.yaml", "rabbitmq: '{{ a }}'\nb: c: d", "not valid YAML: mapping values"),
        ("values.yaml", "rabbitmq: {enabled: false, extraPlugins: a}", "has no RabbitMQ"),
        ("application.yml", "spring: {rabbitmq: {host: mq, auth: plain}}", "has no RabbitMQ"),
    ] {
        let tree = Tree::with(&[(path, text)]);
        let error =
            directory::examine(&tree.0, HOST, &mut Report::new("")).unwrap_err().to_string();
        assert!(error.contains(reason) && !error.contains("s3cret"), "{text}: {error}");
    }
    let error = examine_manifests("input", std::io::repeat(b' ').take(TEXT_BYTES_MAX + 1), HOST);
    assert!(format!("{:#}", error.unwrap_err()).contains("too large"));
}

/// Returns the parts that a report lists as not examined.
fn gaps(report: &Report) -> String {
    report.json()["not_examined"].to_string()
}

#[test]
fn values_of_a_release_are_merged_from_all_their_sources() {
    let plugin = "extraPlugins: rabbitmq_trust_store";
    let source = "kind: OCIRepository\nmetadata: {name: mq, namespace: flux-system}
spec: {url: 'oci://example.test/charts/rabbitmq'}";
    let objects = "kind: ConfigMap\nmetadata: {name: shared}
data: {values.yaml: 'replicaCount: 3', plugins: rabbitmq_trust_store}";
    let with_reference = "kind: HelmRelease\nmetadata: {name: mq, namespace: shop}\nspec:
  chartRef: {kind: OCIRepository, name: mq}\n  valuesFrom:\n  - {kind: ConfigMap, name: shared}
  - {kind: ConfigMap, name: shared, valuesKey: plugins, targetPath: extraPlugins}";
    let without_source = format!(
        "kind: HelmRelease\nspec:\n  chartRef: {{kind: HelmChart, name: other}}
  values: {{replicaCount: 3, {plugin}}}"
    );
    let sources = "sources:\n  - {ref: values}\n  - chart: rabbitmq\n    helm:
      valueFiles: [$values/prod/mq.yaml]
      parameters: [{name: extraPlugins, value: rabbitmq_trust_store}]";
    let set = sources.replace('\n', "\n    ");
    for release in [
        with_reference.to_owned(),
        without_source,
        format!("kind: Application\nspec:\n  {sources}"),
        format!("kind: ApplicationSet\nspec:\n  template:\n    spec:\n      {set}"),
        format!(
            "kind: Application\nspec:\n  source:\n    path: prod\n    helm:
      valuesObject: {{rabbitmq: {{replicaCount: 3, {plugin}}}}}"
        ),
        format!(
            "kind: HelmChart\nspec: {{chart: rabbitmq, valuesContent: 'replicaCount: 3', set: {{{plugin}}}}}"
        ),
        format!("releases: [{{chart: bitnami/rabbitmq, values: [../prod/mq.yaml, {{{plugin}}}]}}]"),
        format!(
            "helmCharts: [{{name: rabbitmq, valuesFile: ../prod/mq.yaml, valuesInline: {{{plugin}}}}}]"
        ),
    ] {
        let values = "replicaCount: 3\nextraPlugins: rabbitmq_sharding";
        let mut files = vec![("apps/release.yaml", &*release), ("apps/objects.yaml", objects)];
        files.extend(release.contains("mq.yaml").then_some(("prod/mq.yaml", values)));
        files.extend(release.contains("OCIRepository").then_some(("source.yaml", source)));
        let (lines, report) = of_files(&files);
        assert_has(&lines, &[("unsupported plugins", "trust_store"), ("works cluster", "3 nodes")]);
        assert!(!lines.contains("sharding"), "{release}\n{lines}");
        assert!(!gaps(&report).contains("not readable"), "{release}\n{}", gaps(&report));
    }
}

#[test]
fn parts_of_a_release_that_are_not_read_are_listed() {
    let flux = "kind: HelmRelease\nspec:\n  chart: {spec: {chart: rabbitmq}}\n  ";
    let argo = "kind: Application\nspec:\n  source:\n    chart: rabbitmq\n    helm: ";
    let long_path = "a.".repeat(16) + "a";
    for (release, gap) in [
        (format!("{flux}valuesFrom: [{{kind: Secret, name: s}}]"), "values.yaml of Secret s"),
        (format!("{flux}postRenderers: [{{kustomize: {{}}}}]"), "postRenderers"),
        (format!("{argo}{{valueFiles: [prod.yaml]}}"), "prod.yaml"),
        (format!("{argo}{{values: 'a: b: c'}}"), "not valid YAML"),
        (format!("{argo}{{parameters: [{{name: 'a[0]', value: b}}]}}"), "a[0]"),
        (format!("{argo}{{parameters: [{{name: {long_path}, value: b}}]}}"), long_path.as_str()),
    ] {
        let report = of_input(&release).1;
        assert!(gaps(&report).contains(gap), "{release}\n{}", gaps(&report));
    }
}

const PLAIN_BROKER: (&str, &str) =
    ("test.yaml", "kind: Pod\nspec: {containers: [{image: rabbitmq}]}");

#[test]
fn deployments_in_forms_without_a_reader_are_listed() {
    for (name, text) in [
        ("app.yaml", "kind: Application\nspec: {source: {path: base/rabbitmq}}"),
        ("own.yaml", "kind: HelmRelease\nspec: {chart: {spec: {chart: ./charts/rabbitmq}}}"),
        ("Chart.yaml", "apiVersion: v2\ndependencies: [{name: rabbitmq}]"),
        ("fleet.yaml", "helm: {chart: rabbitmq}"),
        ("kustomization.yaml", "patches: [{path: p.yaml, target: {kind: RabbitmqCluster}}]"),
        ("patch.yaml", "kind: StatefulSet\nmetadata: {name: rabbitmq}\nspec: {replicas: 2}"),
        (
            "derived.yaml",
            "kind: Pod\nspec: {containers: [{image: mq, ports: [{containerPort: 5672}]}]}",
        ),
        ("unused.yaml", "kind: ConfigMap\ndata: {rabbitmq.conf: a = b}"),
        ("policy.yaml", "apiVersion: rabbitmq.com/v1beta1\nkind: Policy"),
        ("ci.yml", "jobs: {test: {services: {mq: {image: 'rabbitmq:3'}}}}"),
        ("tasks.yml", "- name: start\n  docker_container:\n    image: rabbitmq:3"),
        ("main.tf", "resource \"helm_release\" \"mq\" {\n  chart = \"rabbitmq\"\n}"),
        ("task.json", r#"{"containerDefinitions": [{"image": "rabbitmq:3"}]}"#),
        ("Makefile", "up:\n\thelm upgrade --install mq \\\n\t  bitnami/rabbitmq"),
        ("rabbitmq.conf.j2", "heartbeat = {{ seconds }}"),
        ("Dockerfile", "FROM rabbitmq AS base\nFROM base"),
        ("compose.override.yml", "services: {rabbitmq: {environment: {A: b}}}"),
        ("compose.yml", "services: {mq: {image: own/mq, ports: ['1:5672']}}"),
    ] {
        let report = of_files(&[PLAIN_BROKER, (name, text)]).1;
        assert!(gaps(&report).contains(name), "{name}: {}", gaps(&report));
        let alone = Tree::with(&[(name, text)]);
        let error = directory::examine(&alone.0, HOST, &mut Report::new("")).unwrap_err();
        assert!(error.to_string().contains(name), "{error}");
    }
}

#[test]
fn applications_that_only_use_a_broker_are_not_listed() {
    let pod = "kind: Pod\nspec: {containers: [{image: shop, env: [{name: MQ, value: rabbitmq}]}]}";
    let (_, report) = of_files(&[
        PLAIN_BROKER,
        ("shop.yaml", pod),
        (
            "service.yaml",
            "kind: Service\nmetadata: {name: rabbitmq}\nspec: {ports: [{port: 5672}]}",
        ),
        ("values.yaml", "rabbitmq: {url: 'amqp://rabbitmq'}"),
        ("release.yaml", "kind: HelmRelease\nspec: {chart: {spec: {chart: rabbitmq-exporter}}}"),
        ("compose.yml", "services: {shop: {image: shop, depends_on: [rabbitmq]}}"),
        ("run.sh", "docker run -e MQ=rabbitmq shop"),
    ]);
    assert_eq!(gaps(&report), "[]");
}
