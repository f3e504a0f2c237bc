// A scope names a list of rules: `vms`, `nodes`, `vm/NAME`, `node/NAME` or `group/NAME`.

import type { Word } from "../../actions/command";
import type { Need, VmRef } from "../../session";

export interface Scope {
  id: string;
  kind: string;
  name: string;
  title: string;
  /** The scope's options in a clusterctl command. */
  words: Word;
  document: string;
  /** Who may change it. */
  rights: { needs: Need; vm?: VmRef };
}

/** `vm` is the VM whose page is shown. Grants on its tags count. */
export function scopeOf(id: string, vm?: VmRef): Scope {
  const [kind = "", name = ""] = id.split("/");
  return {
    id,
    kind,
    name,
    title: name ? `${kind === "vm" ? "VM" : kind} ${name}` : kind === "vms" ? "all VMs" : "all nodes",
    words: name ? [`--${kind}`, name] : `--all-${kind}`,
    document: kind === "vm" || kind === "node" ? `firewall/${kind}s/${name}.toml` : "firewall/cluster.toml",
    rights: kind === "vm" ? { needs: "Firewall.AddRule", vm } : { needs: "admin" },
  };
}
