//! The page's files, as the node serves them.

use std::fs;

use super::*;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

#[tokio::test]
async fn page_and_its_files_need_no_token_and_carry_the_policy() {
    let dir = tempfile::tempdir().unwrap();
    let node = started(&Fleet::in_memory(dir.path())).await;
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../dashboards");
    let own = fs::read_dir(root.join("fleet")).unwrap().map(|file| file.unwrap().file_name());
    let own = own.map(|name| format!("fleet/{}", name.display())).filter(|path| !path.ends_with(".d.ts"));
    let shared = ["page.css", "charts.js", "figures.js", "uplot/uPlot.iife.min.js", "uplot/uPlot.min.css"];
    let get = |path: &str| request(&node, Method::GET, path);
    for file in own.chain(shared.map(str::to_owned)) {
        let path = if file == "fleet/index.html" { "/dashboard".to_owned() } else { format!("/dashboard/{file}") };
        let kind = match file.rsplit('.').next().unwrap() {
            "html" => "text/html; charset=utf-8",
            "js" => "text/javascript; charset=utf-8",
            "css" => "text/css; charset=utf-8",
            "svg" => "image/svg+xml",
            _ => panic!("the node does not serve {file}"),
        };
        let get = || node.http.get(format!("{}{path}", node.url)).timeout(SOON);
        let response = get().send().await.unwrap().error_for_status().unwrap();
        let names =
            ["content-type", "content-security-policy", "x-content-type-options", "referrer-policy", "cache-control"];
        assert_eq!(names.map(|name| &response.headers()[name]), [kind, POLICY, "nosniff", "no-referrer", "no-cache"]);
        let tag = response.headers()["etag"].to_str().unwrap().to_owned();
        assert_eq!(response.bytes().await.unwrap(), fs::read(root.join(&file)).unwrap(), "{file}");
        for (given, status) in [(tag.clone(), 304), (format!("\"old\", W/{tag}"), 304), ("\"old\"".to_owned(), 200)] {
            assert_eq!(get().header("if-none-match", &given).send().await.unwrap().status(), status, "{file} {given}");
        }
    }
    for (path, target) in
        [("/", "dashboard"), ("/dashboard/", "../dashboard"), ("/dashboard/fleet/index.html", "../../dashboard")]
    {
        let response = get(path).send().await.unwrap();
        assert!(response.status() == 307 && response.headers()["location"] == target, "{path}");
    }
    for path in ["/dashboard/page.js", "/dashboard/package.json", "/dashboard/fleet", "/dashboard/..%2FCargo.toml"] {
        assert_eq!(answer(get(path)).await.0, 404, "{path}");
    }

    let (line, by) = (format!("its page is {}/dashboard\n", node.url), node.env.now() + SOON);
    while !node.read("out").contains(&line) {
        assert!(node.env.now() < by, "{}", node.read("out"));
        node.env.sleep(Duration::from_millis(20)).await;
    }
}
