/** Ends a sign-in that the gateway keeps in a cookie, with or without a network. */
/** While a browser sends this cookie, the gateway ignores its session cookie. The next sign-in removes it. */
const SIGNED_OUT = "__Host-felix_signed_out=1; Path=/; Max-Age=31536000; Secure; SameSite=Lax";
const RETRY_MS = 5_000;
/**
 * Signs this browser out at once, in every tab. Then asks for `sessionUrl` until the gateway answers, which ends the sign-in
 * there and closes its connections. A late request cannot end the next user's sign-in. False if the cookie cannot be set.
 */
export function signOutBrowser(sessionUrl) {
    if (typeof document === "undefined" || new URL(sessionUrl, location.href).hostname !== location.hostname)
        return false;
    // biome-ignore lint/suspicious/noDocumentCookie: the mark must be set before the page can close, and the Cookie Store API is asynchronous.
    document.cookie = SIGNED_OUT;
    void tellGateway(sessionUrl);
    return true;
}
async function tellGateway(url) {
    // The gateway may have another port, and so another origin. Its answer is not needed.
    const ask = () => fetch(url, { mode: "no-cors", credentials: "include", cache: "no-store", keepalive: true });
    while (!(await ask().then(({ status }) => status < 500, () => false))) {
        const waiting = new AbortController();
        await new Promise((resolve) => {
            addEventListener("online", resolve, { signal: waiting.signal });
            setTimeout(resolve, RETRY_MS);
        });
        waiting.abort();
    }
}
