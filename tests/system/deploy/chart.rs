//! Checks of the rendered Helm chart that need no API server.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use raftkv_storage::types::NodeId;
use raftkv_test_support::process::assert_says;
use serde_json::{Value, json};

use super::documents::{checkout, installed, items, output, parse_yaml, text, try_output, yaml};

const STANDBY: &str = "--set site.name=west,site.standby=true,site.domain=west.test \
    --set site.join[0]=https://raftkv-0.east.test:8001,auth.existingSecret=a,tls.existingSecret=b";

pub(super) fn check() {
    output(Command::new(checkout(".ci/generate-manifests")).arg("--check"));
    helm("lint --strict").unwrap();
    let chart = &yaml("docs/deploy/helm/Chart.yaml")[0];
    assert_eq!(chart["appVersion"], env!("CARGO_PKG_VERSION"));
    assert!(yaml("docs/deploy/kubernetes.yaml").iter().all(|it| it["kind"] != "Secret"));
    pods_are_spread_and_disrupted_one_at_a_time();
    any_release_name_gives_valid_and_distinct_names();
    bad_values_are_named();
    cache_values_become_variables();
    backups_are_taken_and_whatever_leaves_the_volume_is_encrypted();
    service_monitor_has_a_user_of_its_own();
    hook_fails_on_a_stopped_cluster_only_if_it_scales();
    hook_refuses_a_rolling_update_that_would_lose_the_quorum();
    pods_take_the_values_for_a_mesh_and_for_openshift();
    prometheus_rule_has_the_alert_rules();
    each_shard_has_its_own_objects();
    hook_refuses_another_number_of_shards();
    only_a_standby_has_its_site_in_its_ids();
    bad_site_values_are_named();
    each_standby_shard_joins_its_own_nodes_and_is_reachable();
}

fn helm(words: &str) -> Result<String, String> {
    let mut helm = Command::new(installed("helm").join("helm"));
    helm.env_clear().args(["--kubeconfig", "/dev/null"]).args(words.split(' '));
    try_output(helm.arg(checkout("docs/deploy/helm")))
}

/// Returns the first object of a kind.
fn render(kind: &str, arguments: &str) -> Value {
    let objects = parse_yaml(&helm(&format!("template {arguments}")).unwrap());
    objects.into_iter().find(|object| object["kind"] == kind).expect(kind)
}

fn pods_are_spread_and_disrupted_one_at_a_time() {
    let selector = json!({"matchLabels": {"app.kubernetes.io/name": "raftkv"}});
    let budget = render("PodDisruptionBudget", "raftkv");
    assert_eq!(
        budget["spec"],
        json!({"maxUnavailable": 1, "unhealthyPodEvictionPolicy": "AlwaysAllow", "selector": selector})
    );
    let set = render("StatefulSet", "raftkv --set spread.zones=required,spread.machines=required");
    let pod = &set["spec"]["template"]["spec"];
    let zones = json!({
        "topologyKey": "topology.kubernetes.io/zone",
        "maxSkew": 1,
        "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": selector,
    });
    assert_eq!(items(&pod["topologySpreadConstraints"]), [zones]);
    assert_eq!(
        pod["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"],
        json!([{"topologyKey": "kubernetes.io/hostname", "labelSelector": selector}])
    );
}

fn any_release_name_gives_valid_and_distinct_names() {
    let long = ["a", "b"].map(|last| "x".repeat(52) + last);
    let releases = ["raftkv", "a-b", "a.b", "1", "true", &long[0], &long[1]];
    let mut selectors = BTreeSet::new();
    for release in releases {
        let set = render("StatefulSet", release);
        let name = text(&set["metadata"]["name"]);
        assert!(format!("{name}-8").parse::<NodeId>().is_ok(), "{name}");
        assert!(name.starts_with(char::is_lowercase) && !name.contains('.'), "{name}");
        assert_eq!(set["metadata"]["labels"]["app.kubernetes.io/instance"], release);
        assert!(selectors.insert(set["spec"]["selector"].to_string()), "{name}");
    }
}

fn bad_values_are_named() {
    for (values, error) in [
        ("replicas=0", "/replicas"),
        ("replicas=10", "/replicas"),
        ("replicas=three", "/replicas"),
        ("shards=0", "/shards"),
        ("shards=33", "/shards"),
        ("replicaCount=5", "replicaCount"),
        ("persistence.size=10", "/persistence/size"),
        ("fullnameOverride=longer-than-a-node-id-may-ever-be", "/fullnameOverride"),
        ("cache.prefixes={page:*}", "/cache/prefixes"),
        ("cache.databases={16}", "/cache/databases"),
        ("archive.url=bucket/prefix", "/archive/url"),
        ("archive.restore=true", "without an archive"),
        ("archive.url=s3://a/b,auth.existingSecret=own", "set archive.keySecret"),
        ("archive.keySecret=own,archive.encrypt=false", "choose one"),
        ("backup.url=s3://a/b,backup.enabled=false", "choose one"),
        ("backup.interval=60", "/backup/interval"),
        ("metrics.serviceMonitor.enabled=true,auth.existingSecret=own", "serviceMonitor.existing"),
        ("tls.existingSecret=own,tls.certManager.enabled=true", "choose one"),
    ] {
        let failure = helm(&format!("template raftkv --set {values}")).unwrap_err();
        // The first line repeats the command.
        assert_says(failure.split_once('\n').unwrap().1, error);
    }
}

fn cache_values_become_variables() {
    let set = render("StatefulSet", "raftkv --set cache.prefixes={a:,$(b)},cache.databases={0}");
    let variables = items(&set["spec"]["template"]["spec"]["containers"][0]["env"]);
    for (name, value) in [("RAFTKV_CACHE_PREFIXES", "a: $$(b)"), ("RAFTKV_CACHE_DATABASES", "0")] {
        assert!(variables.contains(&json!({"name": name, "value": value})), "{variables:?}");
    }
}

/// Returns the values that the nodes' container has for a variable.
fn variable(name: &str, values: &str) -> Vec<String> {
    let set = render("StatefulSet", &format!("raftkv --set {values}"));
    let variables = items(&set["spec"]["template"]["spec"]["containers"][0]["env"]);
    let named = variables.iter().filter(|it| it["name"] == name);
    named.map(|it| text(&it["value"]).to_owned()).collect()
}

fn backups_are_taken_and_whatever_leaves_the_volume_is_encrypted() {
    // An upgrade with --reuse-values from 0.1.4 has no `backup` and no `archive.encrypt`.
    for values in ["replicas=3", "backup=null"] {
        assert_eq!(variable("RAFTKV_BACKUP_DIR", values), ["/var/lib/raftkv/backups"]);
    }
    let own = "extraEnv[0].name=RAFTKV_BACKUP_DIR,extraEnv[0].value=/own";
    assert_eq!(variable("RAFTKV_BACKUP_DIR", own), ["/own"]);
    for (values, keys) in [
        ("replicas=3", 0),
        ("backup.url=s3://a/b", 1),
        ("archive.existingClaim=a", 1),
        ("archive.url=s3://a/b,archive.encrypt=null", 1),
        ("archive.url=s3://a/b,archive.encrypt=false", 0),
    ] {
        assert_eq!(variable("RAFTKV_ARCHIVE_KEY_FILE", values).len(), keys, "{values}");
    }
}

fn service_monitor_has_a_user_of_its_own() {
    let values = "metrics.serviceMonitor.enabled=true";
    let monitor = render("ServiceMonitor", &format!("raftkv --set {values}"));
    let credentials = &monitor["spec"]["endpoints"][0]["authorization"]["credentials"];
    assert_eq!(*credentials, json!({"name": "raftkv-metrics", "key": "token"}));
    assert_eq!(variable("RAFTKV_ACLFILE", values).len(), 1);
}

fn prometheus_rule_has_the_alert_rules() {
    let rule = render("PrometheusRule", "raftkv --set metrics.prometheusRule.enabled=true");
    assert_eq!(rule["spec"], yaml("docs/monitoring/alerts.yml")[0]);
}

/// Runs the first hook for these values. `raftkv` is a shell script that stands for the program.
fn run_hook(values: &str, members: usize, pods: usize, raftkv: &str) -> Result<String, String> {
    let (job, tools) = (render("Job", &format!("raftkv {values}")), tempfile::tempdir().unwrap());
    let script = text(&job["spec"]["template"]["spec"]["containers"][0]["command"][2]);
    for (name, body) in [("getent", &*format!("seq {pods}")), ("raftkv", raftkv)] {
        fs::write(tools.path().join(name), format!("#!/bin/sh\n{body}\n")).unwrap();
        fs::set_permissions(tools.path().join(name), Permissions::from_mode(0o755)).unwrap();
    }
    let mut shell = Command::new("/bin/sh");
    shell.env_clear().env("PATH", format!("{}:/usr/bin:/bin", tools.path().display()));
    try_output(shell.env("LIVE_MEMBERS", vec!["id=host:1"; members].join(",")).args(["-c", script]))
}

fn hook_fails_on_a_stopped_cluster_only_if_it_scales() {
    let cases = [(0, 0, true), (3, 3, true), (5, 2, false), (3, 5, false), (1, 1, false)];
    for (members, pods, passes) in cases {
        let result = run_hook("--set replicas=3", members, pods, "exit 1");
        assert_eq!(result.is_ok(), passes, "{members} members, {pods} pods: {result:?}");
    }
}

/// Each case lists groups as `ID_PREFIX=PODS`, with one letter for each pod: `v` for a voter or `l`
/// for a learner, in upper case if it is healthy.
fn hook_refuses_a_rolling_update_that_would_lose_the_quorum() {
    for (values, groups, passes) in [
        ("--set replicas=3", "raftkv=VVV", true),
        ("--set replicas=3", "raftkv=vVV", false),
        ("--set replicas=3", "raftkv=VvV", false),
        ("--set replicas=3", "raftkv=VVv", true),
        ("--set replicas=3", "raftkv=lVV", false),
        ("--set allowQuorumLoss=true", "raftkv=vVV", true),
        ("--set maintenance=true", "raftkv=vVV", true),
        ("--set replicas=2", "raftkv=VV", true),
        ("--set replicas=5", "raftkv=vVVVV", true),
        ("--set replicas=5", "raftkv=vvVVV", false),
        ("--set replicas=5", "raftkv=vVV", false),
        ("--set replicas=3", "raftkv=VVVvv", true),
        ("--set replicas=3", "raftkv=vVVVV", false),
        ("--set shards=2", "raftkv-s0=vVV", false),
        ("--set replicas=3", "raftkv=VVV raftkv-west=lll", true),
        ("--set replicas=2", "raftkv=VV raftkv-west=v", false),
        (STANDBY, "raftkv=vVV raftkv-west=LLL", true),
        (STANDBY, "raftkv=LLL raftkv-west=vVV", false),
    ] {
        let mut status = "echo ID ROLE HEALTH".to_owned();
        for (name, pods) in groups.split(' ').map(|group| group.split_once('=').unwrap()) {
            for (ordinal, pod) in pods.chars().enumerate() {
                let role = if "Vv".contains(pod) { "follower" } else { "standby" };
                let health = if pod.is_uppercase() { "healthy" } else { "unreachable" };
                status += &format!("; echo {name}-{ordinal} {role} {health}");
            }
        }
        let result = run_hook(values, 3, 3, &status);
        assert_eq!(result.is_ok(), passes, "{values}, {groups}: {result:?}");
    }
}

fn pods_take_the_values_for_a_mesh_and_for_openshift() {
    let ids = ["runAsUser", "runAsGroup", "fsGroup"];
    let unset = ids.map(|id| format!("podSecurityContext.{id}=null")).join(",");
    for kind in ["Job", "StatefulSet"] {
        let values = format!("raftkv --set enabled=true,podAnnotations.mesh=none,{unset}");
        let pod = &render(kind, &values)["spec"]["template"];
        assert_eq!(pod["metadata"]["annotations"]["mesh"], "none", "{kind}");
        assert!(ids.iter().all(|id| pod["spec"]["securityContext"][id].is_null()), "{kind}");
    }
}

fn each_shard_has_its_own_objects() {
    let values = "--set shards=3,tls.certManager.enabled=true,metrics.serviceMonitor.enabled=true";
    helm(&format!("lint --strict {values}")).unwrap();
    let objects = parse_yaml(&helm(&format!("template {} {values}", "x".repeat(53))).unwrap());
    let all = |kind: &str| Vec::from_iter(objects.iter().filter(|it| it["kind"] == kind));
    let pods = [all("StatefulSet"), all("Job")].concat();
    let selected = |selector: &Value| {
        let matches = |labels: &&Value| {
            selector.as_object().unwrap().iter().all(|(key, value)| labels[key] == *value)
        };
        pods.iter().map(|it| &it["spec"]["template"]["metadata"]["labels"]).filter(matches).count()
    };
    let budgets = all("PodDisruptionBudget");
    assert_eq!((pods.len(), budgets.len()), (6, 3));
    assert!(budgets.iter().all(|it| selected(&it["spec"]["selector"]["matchLabels"]) == 1));
    for spec in all("Service").iter().map(|service| &service["spec"]) {
        assert_eq!(selected(&spec["selector"]), if spec["clusterIP"] == "None" { 1 } else { 3 });
    }
    let peers = objects.iter().find_map(|it| it["data"]["peers"].as_str()).unwrap();
    assert_eq!(BTreeSet::from_iter(peers.split(',')).len(), 9);
    for peer in peers.split(',') {
        let [_, id, host, _] = Vec::from_iter(peer.split([':', '=']))[..] else { panic!("{peer}") };
        assert!(id.replace("-s", "-s1").parse::<NodeId>().is_ok(), "{id} with two digits");
        let certificate = objects.iter().find(|it| it["spec"]["commonName"] == id).expect(id);
        assert_eq!(certificate["spec"]["dnsNames"][0], host);
    }
}

/// Under Argo CD, the templates cannot look up the live objects.
fn hook_refuses_another_number_of_shards() {
    let job = render("Job", "raftkv --set shards=2");
    let script = text(&job["spec"]["template"]["spec"]["containers"][0]["command"][2]);
    let (check, _) = script.split_once("members=").unwrap();
    let cases = [("", "", true), ("2", "", true), ("3", "", false), ("", "a=b:1", false)];
    for (shards, members, passes) in cases {
        let mut shell = Command::new("/bin/sh");
        shell.env("LIVE_SHARDS", shards).env("UNSHARDED_MEMBERS", members).args(["-c", check]);
        assert_eq!(try_output(&mut shell).is_ok(), passes, "{shards} {members}");
    }
}

fn only_a_standby_has_its_site_in_its_ids() {
    let name = |words: &str| render("StatefulSet", words)["metadata"]["name"].clone();
    assert_eq!(name("raftkv --set site=null"), "raftkv");
    assert_eq!(name("raftkv --set site.name=east,site.domain=east.test"), "raftkv");
    assert_eq!(name(&format!("raftkv {STANDBY}")), "raftkv-west");
    let long = format!("raftkv {STANDBY},fullnameOverride={}", "x".repeat(30));
    let [west, north] = ["west", "north"].map(|site| name(&format!("{long},site.name={site}")));
    assert!(west != north && format!("{}-8", text(&west)).parse::<NodeId>().is_ok(), "{west}");
}

fn bad_site_values_are_named() {
    for (values, error) in [
        ("site.name=", "need site.name"),
        ("site.name=a/b", "/site/name"),
        ("site.domain=", "raftkv-west-peers.default.svc"),
        ("site.domain=west.test:9001", "/site/domain"),
        ("site.domain=s{shard}.test", "shards is 1"),
        ("site.join=null", "needs site.join"),
        ("site.join[0]=http://east.test:8001", "is not https://"),
        ("site.join[0]=https://east.test:9001", "HTTP port"),
        ("site.standby=false", "site.standby=true"),
        ("shards=2", "lacks {shard}"),
        ("archive.url=s3://a/b,archive.keySecret=k,archive.restore=true", "choose one"),
        ("archive.url=s3://a/b", "other site's Secret raftkv-archive-key"),
        ("auth.existingSecret=", "other site's password"),
        ("tls.existingSecret=", "other site's CA"),
        ("tls.existingSecret=,tls.certManager.enabled=true", "issuerRef"),
        ("tls.existingSecret=,tls.caSecret=ca", "found no Secret ca"),
        ("tls.caSecret=ca", "choose one"),
    ] {
        let failure = helm(&format!("template raftkv {STANDBY} --set {values}")).unwrap_err();
        assert_says(failure.split_once('\n').unwrap().1, error);
    }
}

fn each_standby_shard_joins_its_own_nodes_and_is_reachable() {
    let values = "shards=2,replicas=1,site.domain=w{shard}.test,site.join[0]=https://e{shard}:8001,\
        tls.existingSecret=,tls.certManager.enabled=true,tls.certManager.issuerRef.name=ca,\
        site.podServices.enabled=true --set-literal site.podServices.annotations.dns={host}";
    let objects = parse_yaml(&helm(&format!("template raftkv {STANDBY} --set {values}")).unwrap());
    let find = |kind: &str, name: &str| {
        objects.iter().find(|it| it["kind"] == kind && it["metadata"]["name"] == name).expect(kind)
    };
    let (pod, host) = ("raftkv-west-s1-0", "raftkv-west-s1-0.w1.test");
    let lists = &find("ConfigMap", "raftkv-west-s1-members")["data"];
    assert_eq!(lists["members"], format!("{pod}={host}:9001"));
    assert_eq!(lists["join"], format!("https://{host}:8001,https://e1:8001"));
    assert!(items(&find("Certificate", pod)["spec"]["dnsNames"]).contains(&json!(host)));
    let service = find("Service", pod);
    assert_eq!(service["metadata"]["annotations"]["dns"], host);
    assert_eq!(service["spec"]["publishNotReadyAddresses"], true);
}
