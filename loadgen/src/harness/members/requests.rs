//! Counts what the clients have sent to the brokers. Replication and the generator's own connections do not count.
//!
//! Uses `CONNZ` of the system account. Tests: at the end of this file.

use serde::Deserialize;

use super::Members;

/// Asks for closed connections too, so that a reconnect does not lower the sum.
const ALL: &str = r#"{"state":2,"limit":20000}"#;

#[derive(Deserialize)]
struct Connz {
    total: usize,
    connections: Vec<Connection>,
}

#[derive(Deserialize)]
struct Connection {
    #[serde(default)]
    name: String,
    in_msgs: u64,
}

impl Connz {
    fn requests(&self) -> Option<u64> {
        let of_nodes = self.connections.iter().filter(|connection| !connection.name.contains("loadgen"));
        (self.connections.len() == self.total).then(|| of_nodes.map(|connection| connection.in_msgs).sum())
    }
}

impl Members {
    /// The messages that `of` brokers have received from nodes so far. `None` unless each gave its whole list.
    pub(crate) async fn requests(&self, of: usize) -> Option<u64> {
        let answers = self.ask::<Connz>("CONNZ", ALL, of).await;
        answers.values().map(Connz::requests).sum::<Option<u64>>().filter(|_| answers.len() == of)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn sum_leaves_out_the_generator_and_needs_the_whole_list() {
        let all = json!([{"name": "node-001", "in_msgs": 5}, {"name": "loadgen-n000", "in_msgs": 90}, {"in_msgs": 2}]);
        let requests =
            |total: usize| Connz::deserialize(json!({"total": total, "connections": all})).unwrap().requests();
        assert_eq!([requests(3), requests(4)], [Some(7), None]);
    }
}
