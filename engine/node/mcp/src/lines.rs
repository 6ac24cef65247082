//! The standard output of a server, with each line as [`crate::message`] keeps it. Tests: in this file.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, ReadBuf};

use crate::message::Message;
use crate::readable::readable;

/// Gives rmcp whole lines. An error takes the place of an answer above a limit.
pub(crate) struct Lines<R> {
    from: R,
    line: Message,
    /// Whether the error for this line is out already. The line may never end.
    is_refused: bool,
    ready: Bytes,
}

impl<R> Lines<R> {
    pub(crate) fn new(from: R) -> Lines<R> {
        Lines { from, line: Message::default(), is_refused: false, ready: Bytes::new() }
    }

    /// The lines that these bytes complete.
    fn feed(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut lines = Vec::new();
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            if !self.is_refused {
                self.line.feed(part.strip_suffix(b"\n").unwrap_or(part));
            }
            if let (false, Some(excess), Some(id)) = (self.is_refused, self.line.excess(), self.line.answers()) {
                lines.extend_from_slice(format!("{}\n", excess.answer(id)).as_bytes());
                self.is_refused = true;
            }
            if part.ends_with(b"\n") {
                self.is_refused = false;
                if let Ok(line) = std::mem::take(&mut self.line).finish() {
                    lines.extend_from_slice(readable(&line).as_bytes());
                    lines.push(b'\n');
                }
            }
        }
        lines
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for Lines<R> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while this.ready.is_empty() {
            let mut bytes = [0; 8 << 10];
            let mut read = ReadBuf::new(&mut bytes);
            ready!(Pin::new(&mut this.from).poll_read(cx, &mut read))?;
            if read.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
            this.ready = this.feed(read.filled()).into();
        }
        let length = this.ready.len().min(to.remaining());
        to.put_slice(&this.ready[..length]);
        this.ready.advance(length);
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use coordproto::input::JSON_VALUES_MAX;
    use tokio::io::AsyncReadExt;

    use super::*;
    use crate::message::Excess;

    #[tokio::test]
    async fn line_above_a_limit_becomes_one_error_and_the_next_line_is_whole() {
        let many = "0,".repeat(JSON_VALUES_MAX);
        let sent = format!(
            "{{\"id\":1,\"result\":[{many}{many}0]}}\n{{\"result\":[{many}0],\"id\":2}}\n{{\"params\":[{many}0]}}\n{{\"id\":3}}\r\n"
        );
        let mut read = String::new();
        Lines::new(sent.as_bytes()).read_to_string(&mut read).await.unwrap();
        assert_eq!(read, format!("{}\n{}\n{{\"id\":3}}\r\n", Excess::Values.answer("1"), Excess::Values.answer("2")));
    }
}
