/**
 * protobufjs leaves fields with default values (empty, 0, false) on the prototype of a decoded
 * message, where a spread, `Object.entries` and `structuredClone` miss them. The client library
 * therefore turns such fields into own properties before it returns a reply. Absent messages and
 * optional fields stay absent.
 */
import { protobuf } from '../../proto/embedded.js';

type DefaultsFiller = (message: object) => void;

const fillersByType = new Map<protobuf.Type, DefaultsFiller>();

/**
 * Turns the default values of a decoded message and its nested messages into own properties, and
 * returns the same object.
 */
export function fillDefaults<T extends object>(message: T): T {
  const { $type: type }: { readonly $type?: unknown } = message;
  if (type instanceof protobuf.Type) getOrCompileFiller(type)(message);
  return message;
}

function getOrCompileFiller(type: protobuf.Type): DefaultsFiller {
  const filler = fillersByType.get(type) ?? compileFiller(type);
  fillersByType.set(type, filler);
  return filler;
}

/**
 * Generates the code of a function that fills in the defaults of one message type, as protobufjs
 * does for its decoders. A loop over field names would be too slow for every get and put. No
 * message type contains itself, so the recursion ends.
 */
function compileFiller(type: protobuf.Type): DefaultsFiller {
  const code = protobuf.util.codegen(['m'], `fill${type.name}`);
  const inner: Record<string, DefaultsFiller> = {};
  for (const { id, name, resolvedType, repeated, map, partOf } of type.fieldsArray) {
    const field = `m${protobuf.util.safeProp(name)}`;
    if (resolvedType instanceof protobuf.Type) {
      inner[`fill${id}`] = getOrCompileFiller(resolvedType);
      if (map) code('Object.values(%s).forEach(fill%i)', field, id);
      else if (repeated) code('for(const each of %s)fill%i(each)', field, id);
      else code('if(%s)fill%i(%s)', field, id, field);
    } else if (partOf === null) code('%s=%s', field, field);
  }
  return code(inner) as DefaultsFiller;
}

/**
 * Returns `{ ...message, ...fields }`. Use this on hot paths: when a spread is followed by a new
 * field, V8 creates a hidden class for each object, which slows down all code that reads it.
 */
export function withFields<T extends object, U extends object>(message: T, fields: U): T & U {
  return Object.assign({}, message, fields);
}
