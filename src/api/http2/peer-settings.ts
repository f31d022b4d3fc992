/** Parses and validates the peer's SETTINGS frames (RFC 9113, 6.5.2). */
import {
  ConnectionError,
  ErrorCode,
  frameSizeError,
  Setting,
  settingBytes,
  windowMax,
} from './frames.js';

export interface PeerSettings {
  /**
   * The last INITIAL_WINDOW_SIZE in the frame. Applying only the last value has the same result as
   * applying each in turn.
   */
  initialWindowSize: number | undefined;
}

const frameSizeMin = 16_384;
const frameSizeMax = 16_777_215;

/**
 * Parses a SETTINGS payload. Throws ConnectionError for an illegal value, and ignores unknown
 * settings.
 */
export function readSettings(payload: Buffer): PeerSettings {
  if (payload.length % settingBytes !== 0) {
    throw frameSizeError('SETTINGS that are not 6 bytes each');
  }
  const settings: PeerSettings = { initialWindowSize: undefined };
  for (let at = 0; at < payload.length; at += settingBytes) {
    const value = payload.readUInt32BE(at + 2);
    switch (payload.readUInt16BE(at)) {
      case Setting.ENABLE_PUSH:
        if (value > 1) throw illegalSettingError('ENABLE_PUSH', value, ErrorCode.PROTOCOL_ERROR);
        break;
      case Setting.INITIAL_WINDOW_SIZE:
        if (value > windowMax) {
          throw illegalSettingError('INITIAL_WINDOW_SIZE', value, ErrorCode.FLOW_CONTROL_ERROR);
        }
        settings.initialWindowSize = value;
        break;
      case Setting.MAX_FRAME_SIZE:
        if (value < frameSizeMin || value > frameSizeMax) {
          throw illegalSettingError('MAX_FRAME_SIZE', value, ErrorCode.PROTOCOL_ERROR);
        }
        break;
      default:
    }
  }
  return settings;
}

function illegalSettingError(name: string, value: number, code: number): ConnectionError {
  return new ConnectionError(code, `${name} ${value} is not allowed`);
}
