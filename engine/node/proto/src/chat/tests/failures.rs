//! The owner of each error.
//!
//! A row names its source: a public report, a vendor's page, or a run. "As quoted" marks a text that public programs quote
//! from that provider. Long texts and account ids are shortened. Where a source has only the text, the envelope is the vendor's usual one.

use std::time::Duration;

use super::*;

/// The source, the status, the body, and a part of the words that people have to see.
type Row = (&'static str, u16, &'static str, &'static str);

#[rustfmt::skip]
const OF_KEY: &[Row] = &[
    ("Anthropic, words from anthropics/claude-code#54311", 400, r#"{"error":{"message":"This organization has been disabled."}}"#, "disabled"),
    ("llama.cpp, run", 401, r#"{"error":{"message":"Invalid API Key","type":"authentication_error","code":401}}"#, "Invalid API Key"),
    ("Gemini, as quoted", 400, r#"[{"error":{"code":400,"message":"API key not valid. Please pass a valid API key.","status":"INVALID_ARGUMENT"}}]"#, "API key not valid."),
    ("Anthropic, as quoted", 400, r#"{"type":"error","error":{"type":"invalid_request_error","message":"Your credit balance is too low to access the Anthropic API."}}"#, "balance is too low"),
    ("Anthropic, as quoted", 400, r#"{"type":"error","error":{"type":"invalid_request_error","message":"You have reached your specified API usage limits."}}"#, "usage limits"),
    ("DeepSeek, as quoted", 402, r#"{"error":{"message":"Insufficient Balance"}}"#, "Insufficient Balance"),
    ("OpenAI, as quoted", 429, r#"{"error":{"type":"insufficient_quota","code":"insufficient_quota"}}"#, "insufficient_quota"),
];

#[rustfmt::skip]
const RATE_LIMITS: &[Row] = &[
    ("OpenAI, BuilderIO/micro-agent#86", 429, r#"{"error":{"message":"Rate limit reached for gpt-4o on tokens per min (TPM): Limit 30000, Used 29937, Requested 385. Please try again in 644ms.","type":"tokens","param":null,"code":"rate_limit_exceeded"}}"#, "Used 29937"),
    ("Gemini, n4ze3m/page-assist#406", 429, r#"[{"error":{"code":429,"message":"Resource has been exhausted (e.g. check quota).","status":"RESOURCE_EXHAUSTED"}}]"#, "exhausted"),
    ("a gateway to Gemini, continuedev/continue#10560", 429, r#"{"error":{"message":"{\n \"error\": {\"code\": 429, \"message\": \"Resource has been exhausted (e.g. check quota).\"}}\n","code":429,"status":"Too Many Requests"}}"#, "exhausted"),
];

#[rustfmt::skip]
const TOO_LONG: &[Row] = &[
    ("OpenRouter, words from anomalyco/opencode#12219", 402, r#"{"error":{"message":"Prompt tokens limit exceeded: 230799 > 91442"}}"#, "230799"),
    ("llama.cpp, run", 400, r#"{"error":{"code":400,"message":"request (3031 tokens) exceeds the available context size (2048 tokens), try increasing it","type":"exceed_context_size_error","n_prompt_tokens":3031,"n_ctx":2048}}"#, "3031 tokens"),
    ("OpenAI, Aider-AI/aider#1880", 429, r#"{"error":{"message":"Request too large for gpt-4o on tokens per min (TPM): Limit 30000, Requested 36278. The input or output tokens must be reduced in order to run successfully.","type":"tokens","param":null,"code":"rate_limit_exceeded"}}"#, "Requested 36278"),
    ("Azure OpenAI, vanderschaarlab/climb#1", 429, r#"{"error":{"code":"429","message":"Requests to the ChatCompletions_Create Operation have exceeded token rate limit of your current OpenAI S0 pricing tier. Please retry after 86400 seconds."}}"#, "token rate limit"),
    ("OpenAI, as quoted", 400, r#"{"error":{"message":"This model's maximum context length is 8192 tokens. However, your messages resulted in 8545 tokens.","type":"invalid_request_error","param":"messages","code":"context_length_exceeded"}}"#, "8545"),
    ("Anthropic, as quoted", 400, r#"{"error":{"type":"invalid_request_error","message":"prompt is too long: 213462 tokens > 200000 maximum"}}"#, "213462"),
    ("Gemini, as quoted", 400, r#"[{"error":{"code":400,"message":"The input token count (1196265) exceeds the maximum number of tokens allowed (1048575)","status":"INVALID_ARGUMENT"}}]"#, "1196265"),
    ("vLLM, as quoted", 400, r#"{"object":"error","message":"'max_tokens' or 'max_completion_tokens' is too large: 2000. This model's maximum context length is 4096 tokens and your request has 2104 input tokens","type":"BadRequestError","code":400}"#, "2104"),
];

#[rustfmt::skip]
const OF_REQUEST: &[Row] = &[
    ("OpenRouter, as quoted", 403, r#"{"error":{"message":"Request blocked: prompt injection patterns detected"}}"#, "blocked"),
    ("OpenRouter, openrouter.ai/docs/errors", 403, r#"{"error":{"code":403,"message":"Your chosen model requires moderation and your input was flagged","metadata":{"reasons":["violence"],"flagged_input":"PRIVATE"}}}"#, "flagged"),
    ("Azure OpenAI, as quoted", 400, r#"{"error":{"message":"The response was filtered due to the prompt triggering Azure OpenAI's content management policy.","type":null,"param":"prompt","code":"content_filter","status":400}}"#, "filtered"),
    ("Mistral, Gage-Technologies/mistral-go#2", 422, r#"{"object":"error","message":{"detail":[{"type":"extra_forbidden","loc":["body","messages",0,"user","name"],"msg":"Extra inputs are not permitted","input":"PRIVATE"}]},"type":"invalid_request_error","param":null,"code":null}"#, "messages.0.user.name: Extra inputs"),
    ("Gemini, 0xsline/OpenChatCut#6", 400, r#"[{"error":{"code":400,"message":"Function call is missing a thought_signature in functionCall parts.","status":"INVALID_ARGUMENT"}}]"#, "thought_signature"),
    ("llama.cpp, run", 500, r#"{"error":{"code":500,"message":"Failed to parse tool call arguments as JSON: [json.exception.parse_error.101] parse error at line 1, column 2: syntax error while parsing object key","type":"server_error"}}"#, "arguments"),
];

#[rustfmt::skip]
const OF_CONFIGURATION: &[Row] = &[
    ("DeepSeek, as quoted", 400, r#"{"error":{"message":"The supported API model names are deepseek-v4-pro, but you passed deepseek-reasoner.","param":null}}"#, "model names"),
    ("Anthropic, as quoted", 400, r#"{"error":{"message":"tools.0.custom.input_schema: JSON schema is invalid"}}"#, "schema"),
    ("Azure OpenAI, words from chatboxai/chatbox#1745", 400, r#"{"error":{"message":"Model o1 is enabled only for api versions 2024-12-01-preview and later"}}"#, "api versions"),
    ("Azure OpenAI, code from run-llama/llama_index#16503", 400, r#"{"error":{"code":"OperationNotSupported","message":"The operation does not work with the specified model"}}"#, "operation"),
    ("vLLM, as quoted", 400, r#"{"error":{"message":"default chat template is no longer allowed"}}"#, "template"),
    ("OpenAI, as quoted", 401, r#"{"error":{"message":"OpenAI-Project header should match project for API key","code":"mismatched_project"}}"#, "header"),
    ("OpenRouter, words from can1357/oh-my-pi#9569", 402, r#"{"error":{"message":"This request requires more credits, or fewer max_tokens."}}"#, "credits"),
    ("llama.cpp, run", 404, r#"{"error":{"message":"File Not Found","type":"not_found_error","code":404}}"#, "File Not Found"),
    ("llama.cpp, run", 400, r#"{"error":{"code":400,"message":"Invalid tool_choice: bad","type":"invalid_request_error"}}"#, "tool_choice"),
    ("OpenAI, as quoted", 400, r#"{"error":{"message":"Unsupported parameter: 'max_tokens' is not supported with this model. Use 'max_completion_tokens' instead.","type":"invalid_request_error","param":"max_tokens","code":"unsupported_parameter"}}"#, "instead"),
    ("Azure OpenAI, as quoted", 404, r#"{"error":{"code":"DeploymentNotFound","message":"The API deployment for this resource does not exist."}}"#, "deployment"),
    ("Mistral, Gitlawb/openclaude#739", 422, r#"{"detail":[{"type":"extra_forbidden","loc":["body","store"],"msg":"Extra inputs are not permitted","input":false}]}"#, "store: Extra inputs"),
    ("Mistral, mistralai/platform-docs-public#7", 422, r#"{"object":"error","message":"{\"detail\":[{\"type\":\"extra_forbidden\",\"loc\":[\"body\",\"frequency_penalty\"],\"msg\":\"Extra inputs are not permitted\",\"input\":0.0}]}","type":"internal_error_proxy","param":null,"code":"1000"}"#, "frequency_penalty: Extra"),
    ("Ollama, ollama/ollama#6027", 400, r#"{"error":{"message":"stablelm2:latest does not support tools","type":"api_error","param":null,"code":null}}"#, "support tools"),
    ("Ollama, ollama/ollama#14795", 400, r#"{"error":"registry.ollama.ai/library/Qwen3.5:0.8b does not support tools"}"#, "support tools"),
    ("vLLM, as quoted", 400, r#"{"error":{"message":"\"auto\" tool choice requires --enable-auto-tool-choice and --tool-call-parser to be set","type":"BadRequestError","code":400}}"#, "--tool-call-parser"),
];

#[rustfmt::skip]
const OUTAGES: &[Row] = &[
    ("OpenRouter, as quoted", 429, r#"{"error":{"message":"Provider returned error","code":429,"metadata":{"raw":"moonshotai/kimi-k2 is temporarily rate-limited upstream. Please retry shortly"}}}"#, "error; moonshotai"),
    ("OpenRouter, openrouter.ai/docs/errors", 502, r#"{"error":{"code":502,"message":"Your chosen model is down or we received an invalid response from it"}}"#, "is down"),
    ("OpenRouter, openrouter.ai/docs/errors", 408, r#"{"error":{"code":408,"message":"Your request timed out"}}"#, "timed out"),
];

#[test]
fn real_error_has_its_owner_and_the_providers_words() {
    for (rows, want) in [
        (OF_KEY, (Owner::Key, false, false)),
        (RATE_LIMITS, (Owner::Key, true, false)),
        (TOO_LONG, (Owner::Request, false, true)),
        (OF_REQUEST, (Owner::Request, false, false)),
        (OF_CONFIGURATION, (Owner::Configuration, false, false)),
        (OUTAGES, (Owner::Outage, false, false)),
    ] {
        for (source, status, body, words) in rows {
            let failure = replied(*status, body).unwrap_err();
            assert_eq!((failure.owner, failure.is_rate_limit, failure.is_too_long), want, "{source}: {failure:?}");
            let is_plain = !failure.words.contains(['{', '\n']) && !failure.words.contains("PRIVATE");
            assert!(failure.words.contains(words) && is_plain && failure.tokens == 0, "{source}: {failure:?}");
            // A gateway that has already sent status 200 passes the same error on.
            if body.contains(&format!(r#""code":{status}"#)) {
                assert_eq!(replied(200, body), Err(failure), "{source}");
            }
        }
    }
}

#[test]
fn status_decides_without_known_words() {
    for (statuses, owner) in [
        (&[401, 402, 403, 429][..], Owner::Key),
        (&[400, 413, 422], Owner::Request),
        (&[301, 308, 404, 405, 407, 415, 501], Owner::Configuration),
        (&[408, 409, 500, 502, 503, 504, 529], Owner::Outage),
    ] {
        for status in statuses {
            for body in ["", "no", "null", "[]", r#"{"error":{"message":"no"}}"#] {
                assert_eq!(replied(*status, body).unwrap_err().owner, owner, "{status} {body}");
            }
        }
    }
}

#[test]
fn web_page_blames_no_key() {
    let page = "<html><head><title>Attention Required</title></head></html>";
    let failure = replied(403, page).unwrap_err();
    assert_eq!((failure.owner, &*failure.words), (Owner::Configuration, "Attention Required"));
    assert_eq!(replied(200, page).map_err(|failure| (failure.owner, failure.tokens)), Err((Owner::Configuration, 0)));
}

#[test]
fn repeated_input_does_not_decide_the_owner() {
    for body in [
        r#"{"detail":[{"loc":["body","messages",1],"msg":"bad","input":"API key not valid"}]}"#,
        r#"{"message":"[{'type': 'string_type', 'msg': 'bad', 'input': 'API key not valid'}]"}"#,
    ] {
        let failure = replied(400, body).unwrap_err();
        assert!(failure.owner == Owner::Request && !failure.words.contains("API key"), "{failure:?}");
    }
}

#[test]
fn broken_answer_is_an_outage_that_costs() {
    let usage = r#""usage":{"total_tokens":77}"#;
    for rest in [
        r#""choices":[{"message":{"content":"Half"},"finish_reason":"error","error":{"code":502,"message":"gone"}}]"#,
        r#""choices":[{"message":{"content":"Half"},"finish_reason":"insufficient_system_resource"}]"#,
        r#""choices":[]"#,
        r#""type":"message","content":[]"#,
    ] {
        let failure = replied(200, &format!("{{{rest},{usage}}}")).unwrap_err();
        assert_eq!((failure.owner, failure.tokens), (Owner::Outage, 77), "{rest}");
        assert!(["gone", "broke off", "no chat completion"].iter().any(|words| failure.words.contains(words)));
    }
    assert_eq!(replied(200, r#"{"choices":["#).unwrap_err().tokens, estimate(SENT + 12));
}

#[test]
fn wait_comes_from_the_most_exact_place() {
    let gemini = r#"[{"error":{"code":429,"details":[{"links":[]},{"retryDelay":"37s"}]}}]"#;
    for (headers, body, milliseconds) in [
        (&[("retry-after", "1"), ("retry-after-ms", "250")][..], "", Some(250)),
        (&[("retry-after", "1.5"), ("retry-after-ms", "NaN")], "", Some(1_500)),
        (&[("retry-after", "Thu, 01 Jan 1970 00:02:00 GMT")], "", Some(120_000)),
        (&[("retry-after", "-3")], "", Some(0)),
        (&[("retry-after", "1e30")], "", Some(86_400_000)),
        (&[("retry-after", "soon")], "", None),
        (&[], gemini, Some(37_000)),
    ] {
        let header = |name: &str| headers.iter().find(|(known, _)| *known == name).map(|(_, value)| *value);
        let failure = read(429, header, body.as_bytes(), SENT, Timestamp::UNIX_EPOCH).unwrap_err();
        assert_eq!(failure.wait, milliseconds.map(Duration::from_millis), "{headers:?}");
    }
}

#[test]
fn retry_after_is_seconds_or_a_date_and_at_most_a_day() {
    let now = "2026-01-02T03:04:05Z".parse().unwrap();
    let wait = |text: &str| {
        let header = |name: &str| (name == "retry-after").then_some(text);
        crate::chat::read(429, header, b"", 400, now).unwrap_err().wait.map(|wait| wait.as_millis())
    };
    let day = 86_400_000;
    for (header, milliseconds) in [
        ("0", 0),
        ("0.5", 500),
        ("120", 120_000),
        ("+120", 120_000),
        ("86401", day),
        ("99999999999999999999999999.9", day),
        ("Fri, 02 Jan 2026 03:34:05 GMT", 1_800_000),
        ("Friday, 02-Jan-26 03:34:05 GMT", 1_800_000),
        ("Fri Jan  2 03:34:05 2026", 1_800_000),
        ("Sun, 06 Nov 1994 08:49:37 GMT", 0),
        ("Thu, 30 Dec 9999 12:00:00 GMT", day),
    ] {
        assert_eq!(wait(header), Some(milliseconds), "{header:?}");
    }
    for header in ["", "abc", ".", "-", "inf", "nan", "120s", "1,000", "12 34", "١٢٠", "Fri, 32 Jan 2026 03:34:05 GMT"]
    {
        assert_eq!(wait(header), None, "{header:?}");
    }
}
