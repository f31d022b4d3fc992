/**
 * Implements gRPC server reflection, for tools such as grpcurl. The library and the descriptors are
 * loaded on the first request, because loading them would double a node's startup time.
 */
import type { MethodDefinition, Server, ServerDuplexStream } from '@grpc/grpc-js';
import { createRequire } from 'node:module';
import { join } from 'node:path';
import { protoFiles, protoDirectory } from '../../../../proto/files.js';
import { toGrpcJsError } from './handlers.js';
import { healthProtoPath } from './health.js';
import { readRequests } from './read-requests.js';

/** The supported versions of the reflection protocol, which use identical messages. */
const reflectionVersions = ['v1', 'v1alpha'] as const;

/** Maps an encoded reflection request to its encoded reply. */
type ReflectionHandler = (request: Buffer) => Buffer;

export function addReflection(server: Server): void {
  let loaded: Promise<ReflectionHandler> | undefined;
  const serve = async (call: ServerDuplexStream<Buffer, Buffer>): Promise<void> => {
    const answer = await (loaded ??= loadReflectionHandler());
    for await (const request of readRequests<Buffer>(call))
      // Wait until each reply is written before reading the next request, because a reply can be a
      // thousand times larger than its request.
      await new Promise((resolve) => call.write(answer(request), resolve));
  };
  for (const version of reflectionVersions) {
    const path = `/grpc.reflection.${version}.ServerReflection/ServerReflectionInfo`;
    server.addService(
      { ServerReflectionInfo: { path, ...rawBidiMethod } },
      {
        ServerReflectionInfo: (call: ServerDuplexStream<Buffer, Buffer>) => {
          serve(call).then(
            () => call.end(),
            (error: unknown) => call.emit('error', toGrpcJsError(error)),
          );
        },
      },
    );
  }
}

const passThrough = (bytes: Buffer): Buffer => bytes;
const rawBidiMethod: Omit<MethodDefinition<Buffer, Buffer>, 'path'> = {
  requestStream: true,
  responseStream: true,
  requestSerialize: passThrough,
  requestDeserialize: passThrough,
  responseSerialize: passThrough,
  responseDeserialize: passThrough,
};

async function loadReflectionHandler(): Promise<ReflectionHandler> {
  const { loadSync } = await import('@grpc/proto-loader');
  const { ReflectionV1Implementation } =
    await import('@grpc/reflection/build/src/implementations/reflection-v1.js');
  const files = loadSync(listProtoFiles(), { includeDirs: [protoDirectory], keepCase: true });
  const { FileDescriptorProto } = (await import('protobufjs/ext/descriptor.js')).default;
  // All type definitions share one list of file descriptors, so patch each list only once.
  for (const encoded of new Set(Object.values(files).map((each) => each.fileDescriptorProtos))) {
    if (!Array.isArray(encoded)) continue;
    encoded.forEach((bytes: Uint8Array, index) => {
      const file = FileDescriptorProto.decode(bytes);
      (file['messageType'] as MessageDescriptor[]).forEach(renameMapEntries);
      encoded[index] = Buffer.from(FileDescriptorProto.encode(file).finish());
    });
  }
  const reflection = new ReflectionV1Implementation(files);
  let method: MethodDefinition<object, object> | undefined;
  reflection.addToServer({
    addService: (service) => {
      method = service['ServerReflectionInfo'];
    },
  });
  if (method === undefined) throw new Error('@grpc/reflection has no ServerReflectionInfo');
  const { requestDeserialize, responseSerialize } = method;
  return (request) =>
    responseSerialize(reflection.handleServerReflectionRequest(requestDeserialize(request)));
}

interface MessageDescriptor {
  name: string;
  readonly field: readonly { typeName: string }[];
  readonly nestedType: readonly MessageDescriptor[];
  readonly options: { readonly mapEntry: boolean } | null;
}

/**
 * Appends "Entry" to the names of map entry types. For a map field `statuses`, protobufjs generates
 * "Statuses", but Go's protobuf library, and therefore grpcurl, requires "StatusesEntry".
 */
function renameMapEntries(message: MessageDescriptor): void {
  for (const nested of message.nestedType) {
    renameMapEntries(nested);
    if (nested.options?.mapEntry !== true || nested.name.endsWith('Entry')) continue;
    for (const field of message.field)
      if (field.typeName === nested.name) field.typeName += 'Entry';
    nested.name += 'Entry';
  }
}

/** Returns the paths of the .proto files for all services on the client port. */
function listProtoFiles(): string[] {
  const { resolve } = createRequire(import.meta.url);
  const library = resolve('@grpc/reflection');
  const own = reflectionVersions.map((version) =>
    join(library, `../../proto/grpc/reflection/${version}/reflection.proto`),
  );
  return [...protoFiles, healthProtoPath, ...own];
}
