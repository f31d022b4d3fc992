/**
 * Declares `dist/proto/embedded.js`, which scripts/embed-protos.ts generates during the build.
 *
 * `protobuf` is a private copy of protobufjs that decodes 64-bit fields as numbers. That setting
 * applies to a whole copy of the library, so on the installed one it would round the integers of
 * the application that imports the client.
 */
import protobuf from 'protobufjs';

export { protobuf };

/** The content of all .proto files, so that the client needs no files at run time. */
export const schema: protobuf.INamespace;
