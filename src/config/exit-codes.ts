/**
 * The server exits with 1 after a failure at run time. It exits with 2 for invalid options or an unsupported
 * platform, which a restart does not fix.
 */
export const serverExitCode = { failed: 1, usage: 2 } as const;
