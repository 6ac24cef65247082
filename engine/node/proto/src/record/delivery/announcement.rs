//! What a sender tells a seat's holder about a delivery that it has stored. Tests: in this file.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A new delivery in a seat's inbox. A message without one only says that the inbox has changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    /// The revision of its record.
    pub revision: u64,
    /// The size of its record.
    pub bytes: u64,
    /// Its id. The holder can then ask the ledger while it reads the delivery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
}

impl Announcement {
    /// The announcement of a record.
    pub fn new(revision: u64, bytes: usize) -> Announcement {
        Announcement { revision, bytes: bytes as u64, id: None }
    }

    /// The same, with the delivery's id.
    #[must_use]
    pub fn of(self, id: &str) -> Announcement {
        Announcement { id: Some(id.to_owned()), ..self }
    }

    /// Reads a message. `None` for an empty one, which only wakes the seat, and for any other form.
    pub fn decode(message: &[u8]) -> Option<Announcement> {
        serde_json::from_slice(message).ok()
    }

    /// Writes a message.
    pub fn encode(&self) -> Bytes {
        coordproto::record::encode(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn announcement_keeps_its_wire_shape_and_other_messages_name_no_delivery() {
        let announcement = Announcement::new(7, 120);
        assert_eq!(announcement.encode(), r#"{"revision":7,"bytes":120}"#);
        assert_eq!(announcement.clone().of("a").encode(), r#"{"revision":7,"bytes":120,"id":"a"}"#);
        assert_eq!(Announcement::decode(br#"{"revision":7,"bytes":120,"newer":1}"#), Some(announcement));
        assert_eq!([&b""[..], b"{}", b"7"].map(Announcement::decode), [None, None, None]);
    }
}
