import { Compass, LayoutDashboard, ListChecks } from "lucide-preact";
import type { Route } from "../router";
import { can } from "../session";
import type { Area } from "./area";
import { backups } from "./backups";
import { cluster } from "./cluster";
import { GuidePage } from "./guide/guide";
import { mayUseGuide } from "./guide/visibility";
import { Overview } from "./overview/overview";
import { TaskList } from "./tasks/list";
import { TaskPage } from "./tasks/task";
import { vms } from "./vms";

const general: Area = {
  routes: [
    {
      path: "/",
      render: () => <Overview />,
      nav: { label: "Overview", icon: LayoutDashboard, section: "", order: 10 },
    },
    {
      path: "/tasks",
      render: () => <TaskList />,
      allowed: () => can("Tasks.List"),
      nav: { label: "Tasks", icon: ListChecks, section: "", order: 30 },
    },
    { path: "/tasks/:id", render: ({ id = "" }) => <TaskPage key={id} id={id} />, allowed: () => can("Tasks.List") },
    {
      path: "/guide",
      render: () => <GuidePage />,
      allowed: mayUseGuide,
      nav: { label: "Setup guide", icon: Compass, section: "Administration", order: 55 },
    },
  ],
};

export const AREAS = [general, vms, cluster, backups];
export const ROUTES = AREAS.flatMap((area) => area.routes);

export const isAllowed = (route: Route) => route.allowed?.() ?? true;

/** The sidebar's entries for this user, in order. */
export const navigation = () =>
  ROUTES.filter(isAllowed)
    .flatMap(({ nav, path }) => (nav ? [{ ...nav, href: path.replace(/\/:.*/, "") }] : []))
    .sort((a, b) => a.order - b.order);
