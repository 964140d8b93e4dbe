//! Options for the hooks that run when this node gains or loses a VIP.

use super::options;

options! { HOOK_ROWS:
    Vip {
        GAIN_COMMAND = secret("gainHookCommand", &["gain_hook_command"], "COMMAND",
            "command to run when this node gains a VIP: an absolute path and arguments, separated by spaces or as a \
             JSON array; there is no shell").ours();
        GAIN_URL = secret("gainHookURL", &["gain_hook_url"], "URL", "URL to call when this node gains a VIP").ours();
        GAIN_METHOD = value("gainHookMethod", &["gain_hook_method"], "METHOD",
            "HTTP method for --gainHookURL: GET, POST, PUT, PATCH or DELETE").default("POST").ours();
        GAIN_BODY = secret("gainHookBody", &["gain_hook_body"], "TEXT",
            "request body for --gainHookURL; defaults to the event as JSON, except for GET and DELETE").ours();
        LOSS_COMMAND = secret("lossHookCommand", &["loss_hook_command"], "COMMAND",
            "command to run when this node loses a VIP").ours();
        LOSS_URL = secret("lossHookURL", &["loss_hook_url"], "URL", "URL to call when this node loses a VIP").ours();
        LOSS_METHOD = value("lossHookMethod", &["loss_hook_method"], "METHOD", "HTTP method for --lossHookURL")
            .default("POST").ours();
        LOSS_BODY = secret("lossHookBody", &["loss_hook_body"], "TEXT", "request body for --lossHookURL").ours();
        HOOK_ADDRESSES = list("hookAddresses", &["hook_addresses"], "IP|CIDR",
            "run hooks only for these VIPs; defaults to all VIPs, including those of Services").ours();
        HOOK_TIMEOUT = value("hookTimeout", &["hook_timeout"], "SECONDS", "timeout of one attempt to run a hook")
            .default("10").ours();
        HOOK_RETRIES = value("hookRetries", &["hook_retries"], "NUMBER",
            "how often to retry a failed hook, after delays that double from 1 s to 30 s").default("10").ours();
        HOOK_HEADERS = value("hookHeadersFile", &["hook_headers_file"], "PATH",
            "file with HTTP headers for the hook URLs, one NAME: VALUE per line; read before each call").ours();
        HOOK_CA = value("hookCA", &["hook_ca"], "PATH",
            "CA certificate for the hook URLs; defaults to the system's or the built-in public roots").ours();
    }
}
