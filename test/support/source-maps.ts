/**
 * Gives stack traces the lines of the TypeScript sources. The flag --enable-source-maps would do the same, but the nodes
 * and commands that tests start would inherit it, and each would need half as much CPU again to start.
 */
process.setSourceMapsEnabled(true);
