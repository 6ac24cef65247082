//! A real node's page agrees with the reference, which a unit test writes from the table.

use std::collections::BTreeSet;

use super::*;

/// A metric's type, and the values of each of its labels.
type Shape = (String, BTreeMap<String, BTreeSet<String>>);

/// Each row's shape, and its meaning.
fn reference() -> BTreeMap<String, (Shape, String)> {
    let page =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/metrics.md")).unwrap();
    let row = |line: &str| {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let label = |text: &str| {
            let mut words = text.split('`').skip(1).step_by(2).map(str::to_owned);
            Some((words.next()?, words.collect()))
        };
        let shape = (cells[2].to_owned(), cells[3].split(';').filter_map(label).collect());
        (cells[1].trim_matches('`').to_owned(), (shape, cells[4].to_owned()))
    };
    page.lines().filter(|line| line.starts_with("| `crewlet_")).map(row).collect()
}

/// Checks each metric of a page against its row. Returns the rows that the page lacks.
fn missing_rows(page: &str) -> BTreeMap<String, String> {
    let mut rows = reference();
    assert!(page.starts_with("# HELP "), "{page}");
    for metric in page.split("# HELP ").skip(1) {
        let mut lines = metric.lines();
        let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
        let kind = lines.next().unwrap().strip_prefix(&format!("# TYPE {name} ")).unwrap();
        let mut shape: Shape = (kind.to_owned(), BTreeMap::new());
        for line in lines {
            assert!(line.starts_with(name), "{line} stands below {name}");
            let labels = line.split(['{', '}']).nth(1).into_iter().flat_map(|labels| labels.split(','));
            for (label, value) in labels.map(|pair| pair.split_once('=').unwrap()).filter(|(label, _)| *label != "le") {
                let is_fixed = name != "crewlet_build_info";
                shape.1.entry(label.to_owned()).or_default().extend(is_fixed.then(|| value.replace('"', "")));
            }
        }
        let (described, meaning) = rows.remove(name).unwrap_or_else(|| panic!("the table lacks {name}"));
        assert!(meaning.starts_with(help), "{name}: {help}");
        assert_eq!(shape, described, "{name}");
    }
    rows.into_iter().map(|(name, (_, meaning))| (name, meaning)).collect()
}

/// Waits until the page has every row but the two of `prometheus/certificates.rs`, which need their settings.
async fn complete_page(node: &Node) -> String {
    let by = node.env.now() + ROUTED;
    loop {
        let page = page(node).await;
        let missing = missing_rows(&page);
        if missing.keys().eq(["crewlet_backup_interval_seconds", "crewlet_certificate_expiry_seconds"]) {
            return page;
        }
        assert!(node.env.now() < by, "the page lacks {:?}", missing.keys());
        node.env.sleep(Duration::from_millis(100)).await;
    }
}

/// One member of three runs, so the node has no store.
#[tokio::test]
async fn node_that_waits_for_its_peers_has_every_counter_at_0_and_no_unknown_gauge() {
    let dir = tempfile::tempdir().unwrap();
    let node = Fleet::new(dir.path(), 3).start(0, &[]);
    node.until("it listens", ROUTED, |health| health["waiting_for"].is_string()).await;
    let build = format!("build_info{{node=\"n1\",version=\"{}\"}}", env!("CARGO_PKG_VERSION"));
    shows(&node, &[(&build, 1), ("starting", 1), ("ready", 0), ("draining", 0)]).await;

    let page = page(&node).await;
    let is_optional = |name: &str, meaning: &str| name.starts_with("crewlet_fleet_") || meaning.contains(" Absent ");
    let may_be_absent = reference().into_iter().filter(|(name, (_, meaning))| is_optional(name, meaning));
    let may_be_absent: Vec<String> = may_be_absent.map(|(name, _)| name).collect();
    assert_eq!(missing_rows(&page).into_keys().collect::<Vec<_>>(), may_be_absent);
    assert!(may_be_absent.contains(&"crewlet_config_epoch".to_owned()));
    for (series, value) in samples(&page) {
        let is_counted = ["_total", "_bucket", "_sum", "_count"].iter().any(|end| series.contains(end));
        assert!(!is_counted || value == 0.0, "{series} {value}");
    }
}

#[tokio::test]
async fn page_has_every_row_costs_no_request_and_does_not_grow_with_the_seats() {
    const SCRAPES: usize = 40;
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::new(dir.path(), 1);
    fleet.files[0]["coordination"] = json!({"lease_ttl_seconds": 15});
    let node = fleet.start_all().await.remove(0);
    let no_company =
        [("config_epoch", 0), ("config_target_epoch", 0), ("posture{posture=\"serve\"}", 1), ("starting", 0)];
    shows(&node, &no_company).await;
    let with_seats = async |seats: u32| {
        let mut document = company("http://127.0.0.1:1", seats as usize);
        document["budget"] = json!({"day": 1000, "week": 1000, "month": 1000});
        node.apply(&document).await;
        shows(&node, &[("seats_held", seats), ("ready", 1)]).await;
        samples(&complete_page(&node).await).into_keys().collect::<Vec<_>>()
    };
    let series = with_seats(1).await;

    // The node's own timers send requests too, but not between any two scrapes.
    let mut requests = Vec::new();
    for _ in 0..SCRAPES {
        let counts = scrape(&node).await.into_iter().filter(|(series, _)| series.contains("store_requests_total"));
        requests.push(counts.map(|(_, count)| count as u64).sum::<u64>());
    }
    let free = requests.windows(2).filter(|pair| pair[0] == pair[1]).count();
    assert!(requests[0] > 0 && free > SCRAPES / 4, "{requests:?}");

    assert_eq!(with_seats(200).await, series);
}
