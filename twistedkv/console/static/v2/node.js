// One key or directory of the v2 API.
import { useRef, useState } from "preact/hooks";
import { ask } from "../server/api.js";
import { messageOf } from "../server/request.js";
import { fromText } from "../shared/bytes.js";
import { html } from "../shared/html.js";
import { usePolling } from "../shared/polling.js";
import { Secret } from "../shared/secrets.js";

export const REFRESH_S = 5;

/** The node with this name, which is read again regularly. @param {string} name */
export function useNode(name) {
  const [state, setState] = useState(/** @type {{node?: etcd.V2Node, error?: string}} */ ({}));
  const latest = useRef(0); // the number of the latest request
  const reload = async () => {
    const number = ++latest.current;
    const answer = await ask("v2", { key: name }).catch((error) => ({ error: messageOf(error) }));
    if (number === latest.current) setState(answer);
  };
  usePolling(reload, REFRESH_S);
  return { ...state, reload };
}

/** @param {{node: etcd.V2Node}} properties */
export function Value({ node: { key, value = "" } }) {
  return html`<${Secret} name=${fromText(key)} value=${fromText(value)}
    ><pre class="value" tabindex="0">${value}</pre><//>`;
}
