/** Maps a board's title, which is free text, to a scope value that the gateway accepts. */
const TITLE_MAX = 100;
/** Why a title cannot be used, or `null` if it can. */
export function titleProblem(title) {
    if (title.trim() === "")
        return "A board's title cannot be blank.";
    if ([...title].length > TITLE_MAX)
        return `A board's title has at most ${TITLE_MAX} characters.`;
    return /[\p{Cc}\ufffd]/u.test(title) ? "The board's title has unreadable characters. The link may be damaged." : null;
}
/** A plain title is its own id. Any other gets a readable prefix and its 64-bit FNV-1a hash. */
export function boardId(title) {
    const text = title.trim().normalize();
    if (/^[\w-]{1,64}$/.test(text))
        return text;
    let hash = 0xcbf29ce484222325n;
    for (const byte of new TextEncoder().encode(text))
        hash = BigInt.asUintN(64, (hash ^ BigInt(byte)) * 0x100000001b3n);
    return `${text.replace(/[^A-Za-z0-9]/g, "").slice(0, 24)}_${hash.toString(16)}`;
}
