// A stand-in for a chat-completions provider. It repeats the last line that it was asked.
import { once } from "node:events";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";

/** The tokens that each reply costs. */
const COST = 1000;
/** The provider refuses a message with this text, which makes it a dead letter. */
export const TOO_LONG = "Summarise the whole archive";

export async function provider() {
  /** @type {string[]} The last message of each request. */
  const asked = [];
  const server = createServer(async (request, response) => {
    const reply = (status, body) => response.writeHead(status, { "content-type": "application/json" }).end(JSON.stringify(body));
    // A killed node leaves half a request.
    const { model, messages } = await json(request).catch(() => ({}));
    if (model !== "large") return reply(404, { error: { code: "model_not_found", message: `The model ${model} does not exist` } });
    const { content } = messages.at(-1);
    if (content.includes(TOO_LONG)) return reply(413, { error: { message: "The request is too large" } });
    asked.push(content);
    const message = { role: "assistant", content: `Noted: ${content.trim().split("\n").at(-1)}` };
    const usage = { prompt_tokens: COST - 100, completion_tokens: 100, total_tokens: COST };
    return reply(200, { choices: [{ index: 0, message, finish_reason: "stop" }], usage });
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  return { url: `http://127.0.0.1:${server.address().port}/v1`, asked };
}
