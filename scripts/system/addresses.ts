/** The addresses of a sandbox's private network come from a block that is reserved for documentation. */

/** Returns the address with this last byte. */
export const toAddress = (host: number): string => `192.0.2.${host}`;

/** podman would replace a name server on a loopback address by public ones, so ours has this one. */
export const nameServerAddress = toAddress(53);
