/**
 * The description of the port's services, for tools such as grpcurl. To load the library and the description
 * takes as long as all else at the start of a node: both wait for the first who asks.
 */
import type { MethodDefinition, Server, ServerDuplexStream } from '@grpc/grpc-js';
import { createRequire } from 'node:module';
import { join } from 'node:path';
import { protoFiles, protoDirectory } from '../../../proto/definitions.js';
import { healthFile } from './health.js';
import { readRequests } from './read-requests.js';

/** Their messages are the same. */
const versions = ['v1', 'v1alpha'] as const;

/** Request in, reply out, both encoded. */
type Answer = (request: Buffer) => Buffer;

export function addReflection(
  server: Server,
  finish: (call: ServerDuplexStream<Buffer, Buffer>, work: Promise<void>) => Promise<void>,
): void {
  let loaded: Promise<Answer> | undefined;
  const serve = async (call: ServerDuplexStream<Buffer, Buffer>): Promise<void> => {
    const answer = await (loaded ??= loadAnswer());
    for await (const request of readRequests<Buffer>(call))
      // A reply is a thousand times as large as its request, so the next one waits until it has left.
      await new Promise((resolve) => call.write(answer(request), resolve));
  };
  for (const version of versions) {
    const path = `/grpc.reflection.${version}.ServerReflection/ServerReflectionInfo`;
    server.addService(
      { ServerReflectionInfo: { path, ...encodedBothWays } },
      {
        ServerReflectionInfo: (call: ServerDuplexStream<Buffer, Buffer>) => {
          void finish(call, serve(call));
        },
      },
    );
  }
}

const same = (bytes: Buffer): Buffer => bytes;
const encodedBothWays: Omit<MethodDefinition<Buffer, Buffer>, 'path'> = {
  requestStream: true,
  responseStream: true,
  requestSerialize: same,
  requestDeserialize: same,
  responseSerialize: same,
  responseDeserialize: same,
};

async function loadAnswer(): Promise<Answer> {
  const { loadSync } = await import('@grpc/proto-loader');
  const { ReflectionV1Implementation } =
    await import('@grpc/reflection/build/src/implementations/reflection-v1.js');
  const files = loadSync(describedFiles(), { includeDirs: [protoDirectory], keepCase: true });
  const { FileDescriptorProto } = (await import('protobufjs/ext/descriptor.js')).default;
  // The definitions of all types share one list of files.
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

/** protobufjs names the entry type of a map `statuses` "Statuses". Go's protobuf, and so grpcurl, takes only "StatusesEntry". */
function renameMapEntries(message: MessageDescriptor): void {
  for (const nested of message.nestedType) {
    renameMapEntries(nested);
    if (nested.options?.mapEntry !== true || nested.name.endsWith('Entry')) continue;
    for (const field of message.field)
      if (field.typeName === nested.name) field.typeName += 'Entry';
    nested.name += 'Entry';
  }
}

/** All services of the port, with the names that stand in their files. */
function describedFiles(): string[] {
  const { resolve } = createRequire(import.meta.url);
  const library = resolve('@grpc/reflection');
  const own = versions.map((version) =>
    join(library, `../../proto/grpc/reflection/${version}/reflection.proto`),
  );
  return [...protoFiles, healthFile, ...own];
}
