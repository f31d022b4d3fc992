/** Loads the .proto files with their comments, for the generators of types and of the RPC reference. */
import { resolve } from 'node:path';
import protobuf from 'protobufjs';
import { protoDirectory } from '../../proto/files.js';

/** The files that define the gRPC API. The only other one, peer.proto, is not part of it. */
export const apiFiles = ['kv', 'admin', 'topology', 'backup', 'errors'].map(
  (name) => `quorate/v1/${name}.proto`,
);

export interface Schema {
  readonly services: readonly protobuf.Service[];
  readonly messages: readonly protobuf.Type[];
  /** The enums, including those that are declared inside a message. */
  readonly enums: readonly protobuf.Enum[];
}

/** Returns the definitions of the API. Field names are in camel case, unless `keepCase` is set. */
export function loadSchema({ keepCase = false } = {}): Schema {
  const root = new protobuf.Root();
  root.resolvePath = (_origin, target) => resolve(protoDirectory, target);
  root.loadSync(apiFiles, { keepCase, alternateCommentMode: true }).resolveAll();
  const definitions = listDefinitions(root);
  return {
    services: definitions.filter((each) => each instanceof protobuf.Service),
    messages: definitions.filter((each) => each instanceof protobuf.Type),
    enums: definitions.filter((each) => each instanceof protobuf.Enum),
  };
}

function listDefinitions(parent: protobuf.ReflectionObject): readonly protobuf.ReflectionObject[] {
  if (!(parent instanceof protobuf.Namespace)) return [];
  return parent.nestedArray.flatMap((child) => [child, ...listDefinitions(child)]);
}

/** Returns a definition's name within the package, such as "PutRequest" or "KeyEvent.Kind". */
export function getLocalName({ fullName }: protobuf.ReflectionObject): string {
  return fullName.replace('.quorate.v1.', '');
}

/**
 * Returns true for a field that is declared `optional`. protobufjs represents it as the only member
 * of a oneof.
 */
export function isDeclaredOptional(field: protobuf.Field): boolean {
  return field.options?.['proto3_optional'] === true;
}
