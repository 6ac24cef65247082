/* Splits the text of a stream of server-sent events into messages. `EventSource` cannot send a token in a header.
   Tests: tests/stream.test.js. */

/** @typedef {{ type: string, data: string, id: string | null }} Message */

/**
 * Returns a function that takes each piece of text, and returns the messages that the piece completes.
 * @returns {(piece: string) => Message[]}
 */
export function messageParser() {
  let [rest, endedInReturn] = ["", false];
  /** @type {{ type: string, data: string[], id: string | null }} */
  let open = { type: "message", data: [], id: null };
  return (piece) => {
    if (piece === "") return [];
    // Only the new piece is searched: one line can have a megabyte.
    const lines = (endedInReturn && piece.startsWith("\n") ? piece.slice(1) : piece).split(/\r\n|\n|\r/);
    endedInReturn = piece.endsWith("\r");
    lines[0] = rest + lines[0];
    rest = lines.pop() ?? "";
    /** @type {Message[]} */
    const complete = [];
    for (const line of lines) {
      const colon = line.includes(":") ? line.indexOf(":") : line.length;
      const [field, value] = [line.slice(0, colon), line.slice(line[colon + 1] === " " ? colon + 2 : colon + 1)];
      if (line === "") {
        if (open.data.length > 0) complete.push({ ...open, data: open.data.join("\n") });
        open = { type: "message", data: [], id: null };
      } else if (field === "event") open.type = value;
      else if (field === "data") open.data.push(value);
      else if (field === "id") open.id = value;
    }
    return complete;
  };
}
