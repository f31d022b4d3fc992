/**
 * Maps stack traces to the TypeScript sources. Unlike --enable-source-maps, this is not inherited
 * by the processes that tests start, whose startup would take 50 % more CPU.
 */
process.setSourceMapsEnabled(true);
