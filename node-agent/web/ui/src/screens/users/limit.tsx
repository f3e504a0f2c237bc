// Limits a network or a pool to some grants.

import { Users } from "lucide-preact";
import { action } from "../../actions/action";
import { clusterctl } from "../../actions/command";
import { api, url } from "../../api/client";
import { listOf } from "../../components/fields";
import { TextField } from "../../components/form";

export function limitToGrants(section: "networks" | "pools", name: string, present: string[]) {
  const file = section === "pools" ? "storage" : "networks";
  const key = `${section}.${name}.grant_tags`;
  const listed = (text: string) => (listOf(text).length > 0 ? listOf(text) : null);
  return action({
    label: "Limit to grants",
    title: `Limit ${name} to some grants`,
    submit: "Save",
    icon: Users,
    needs: "admin",
    description: "Operators of the whole cluster can always use it, and VMs keep what they have.",
    initial: { tags: present.join(", ") },
    form: (form) => (
      <TextField
        label="Grant tags"
        placeholder="Open to all grants"
        hint="A user needs an operator grant on one of these tags."
        {...form.bind("tags")}
      />
    ),
    command: ({ tags }) =>
      clusterctl("config", "set", file, listed(tags) ? `${key}=${JSON.stringify(listed(tags))}` : ["--unset", key]),
    run: ({ tags }) => api.patch(url`/documents/${file}.toml`, { [section]: { [name]: { grant_tags: listed(tags) } } }),
  });
}
