//! The messages of `/events/stream`.

use jiff::Timestamp;
use nodeproto::api::events::Row;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::openapi::schema::{ArrayBuilder, OneOfBuilder, Schema};
use utoipa::openapi::{Ref, RefOr};
use utoipa::{PartialSchema, ToSchema};

use crate::api_error::ApiError;

/// A message of the stream: its field `event`, and the JSON in its field `data`.
#[derive(Serialize, ToSchema)]
#[serde(tag = "event", content = "data", rename_all = "snake_case")]
#[schema(as = StreamMessage)]
pub(crate) enum Message {
    /// An event. Its `id` is the cursor after it.
    Event(Row),
    /// Its `id` is the place that the stream has reached.
    Cursor(Empty),
    /// The node cannot prove that it has sent every event. The stream continues at its `id`.
    Gap(Why),
    /// The node cannot read its events now. A `cursor` follows when it can.
    Waiting(Why),
    /// A reading of a view.
    View(Box<View>),
    /// The node stops.
    End(Why),
}

/// The data of a message that has only its `id` to tell.
#[derive(Serialize, ToSchema)]
#[schema(as = StreamCursor)]
pub(crate) struct Empty {}

/// The cause of a message.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = StreamCause)]
pub(crate) struct Why {
    /// For people.
    pub(crate) why: String,
}

/// The name of a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = StreamViewName)]
pub(crate) enum Name {
    Health,
    Fleet,
    Budgets,
    Rollout,
    Changes,
    DeadLetters,
    Seat,
    SeatLog,
}

/// A reading of a view. Without `value` and `error`, it found the value that the stream sent last.
#[derive(Serialize, ToSchema)]
#[schema(as = StreamView)]
pub(crate) struct View {
    pub(crate) name: Name,
    /// When the reading began.
    pub(crate) read_at: Timestamp,
    /// Its age when the node sent it.
    pub(crate) age_ms: u64,
    /// Its age when the next one is due. Null for a view that the client may not read.
    pub(crate) every_ms: Option<u64>,
    /// The refusal of the view's route.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(crate) error: Option<Refusal>,
    /// The reply of the view's route.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<ViewValue>, nullable = false)]
    pub(crate) value: Option<Value>,
}

/// The error body of a route, with its status.
#[derive(Clone, Serialize, ToSchema)]
#[schema(as = StreamViewError)]
pub(crate) struct Refusal {
    /// The HTTP status.
    pub(crate) status: u16,
    #[serde(flatten)]
    pub(crate) body: ApiError,
}

/// Stands for the `value` of a view in the stream, which is the reply of that view's route.
pub(crate) enum ViewValue {}

impl ToSchema for ViewValue {}

impl PartialSchema for ViewValue {
    fn schema() -> RefOr<Schema> {
        let replies = ["Health", "FleetReport", "ActiveRollout", "Changes", "SeatState", "SeatLog", "DeadLetters"];
        let forms = replies.into_iter().map(Ref::from_schema_name).fold(OneOfBuilder::new(), OneOfBuilder::item);
        forms.item(ArrayBuilder::new().items(Ref::from_schema_name("BudgetView"))).into()
    }
}
