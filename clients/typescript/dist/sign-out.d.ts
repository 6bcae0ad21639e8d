/** Ends a sign-in that the gateway keeps in a cookie, with or without a network. */
/**
 * Signs this browser out at once, in every tab. Then asks for `sessionUrl` until the gateway answers, which ends the sign-in
 * there and closes its connections. A late request cannot end the next user's sign-in. False if the cookie cannot be set.
 */
export declare function signOutBrowser(sessionUrl: string): boolean;
