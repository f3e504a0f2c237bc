import {
  BookOpen,
  BrickWall,
  HardDrive,
  History,
  Network,
  ScrollText,
  Server,
  Settings,
  ShieldCheck,
  Users,
  type LucideIcon,
} from "lucide-preact";
import type { Route, Section } from "../../router";
import { can, type Need } from "../../session";
import type { Area } from "../area";
import { AuditPage } from "../audit/page";
import { FirewallPage } from "../firewall/page";
import { HaPage } from "../ha/page";
import { HistoryPage } from "../history/page";
import { NetworkPage } from "../networks/network";
import { createNetwork, NetworkList } from "../networks/page";
import { joinNode, nodeActions } from "../nodes/actions";
import { NodeList } from "../nodes/list";
import { NodePage } from "../nodes/node";
import { ReferencePage } from "../reference/page";
import { SettingsPage } from "../settings/page";
import { createPool } from "../storage/create";
import { importActions } from "../storage/import";
import { PoolList, PoolPage } from "../storage/pools";
import { AccountPage } from "../users/account";
import { createUser } from "../users/actions";
import { GroupList } from "../users/groups";
import { RealmList } from "../users/realms";
import { UserList, UserPage } from "../users/users";

const page = (path: string, needs: Need, render: Route["render"], nav?: Route["nav"]): Route => ({
  path,
  render,
  nav,
  allowed: () => can(needs),
});

const entryIn = (section: Section) => (order: number, label: string, icon: LucideIcon) => ({
  section,
  order,
  label,
  icon,
});
const infrastructure = entryIn("Infrastructure");
const administration = entryIn("Administration");

export const cluster: Area = {
  routes: [
    page("/nodes", "viewer", () => <NodeList />, infrastructure(40, "Nodes", Server)),
    page("/nodes/:name/:tab?", "viewer", ({ name = "", tab }) => <NodePage key={name} name={name} tab={tab} />),
    page(
      "/ha/:tab?",
      "viewer",
      ({ tab }) => <HaPage tab={tab} />,
      infrastructure(41, "High availability", ShieldCheck),
    ),
    page("/storage", "viewer", () => <PoolList />, infrastructure(42, "Storage", HardDrive)),
    page("/storage/:name", "viewer", ({ name = "" }) => <PoolPage key={name} name={name} />),
    page("/networks", "viewer", () => <NetworkList />, infrastructure(43, "Networks", Network)),
    page("/networks/:name", "viewer", ({ name = "" }) => <NetworkPage key={name} name={name} />),
    page("/firewall", "viewer", () => <FirewallPage />, infrastructure(44, "Firewall", BrickWall)),
    page("/access", "Users.List", () => <UserList />, administration(50, "Users and access", Users)),
    page("/access/users/:name", "Users.List", ({ name = "" }) => <UserPage key={name} name={name} />),
    page("/access/groups", "Users.List", () => <GroupList />),
    page("/access/realms", "Users.List", () => <RealmList />),
    page("/history", "viewer", () => <HistoryPage />, administration(51, "History", History)),
    page("/audit", "Audit.List", () => <AuditPage />, administration(52, "Audit log", ScrollText)),
    page(
      "/settings/:tab?",
      "viewer",
      ({ tab }) => <SettingsPage tab={tab} />,
      administration(53, "Settings", Settings),
    ),
    { path: "/reference", render: () => <ReferencePage />, nav: administration(54, "API reference", BookOpen) },
    { path: "/account", render: () => <AccountPage /> },
  ],
  actions: ({ nodes }) => [
    ...nodes.flatMap(nodeActions),
    joinNode(),
    createPool(),
    ...importActions(),
    createNetwork(),
    createUser(),
  ],
};
