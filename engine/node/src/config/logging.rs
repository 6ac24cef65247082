//! Reads `logging.format` before the other settings. Tests: `engine/node/tests/node/metrics/log.rs`.

use std::path::Path;

use nodeproto::node_file::{self, NodeFile};
use serde_json::Value;

use super::{JoinFlags, Resolver, process_variable, read};

/// The node's id, if its file asks for a log in JSON. Other mistakes do not count here, so that the log can name them as JSON.
pub(crate) fn json_log(file: &Path, flags: &JoinFlags) -> Option<String> {
    // A pipe can be read only once. The settings read it, and also name each mistake of the syntax.
    let mut value = file.is_file().then(|| read(file))?.ok()?.value;
    let base = std::path::absolute(file).ok()?.parent()?.to_owned();
    let mut resolver = Resolver::new(Value::Null, base, &process_variable, false);
    node_file::prepare(&mut value, &mut |written| resolver.expand(written));
    flags.apply(&mut value);
    resolver.value.clone_from(&value);
    if value["logging"]["format"] != "json" {
        return None;
    }
    let given = resolver.given_id(value["node"]["id"].as_str());
    Some(given.unwrap_or_else(|| match NodeFile::read(&value) {
        Ok(file) => resolver.identity(&file).node,
        Err(_problems) => resolver.stand_in_id(),
    }))
}
