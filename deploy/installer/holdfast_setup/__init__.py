"""The installer on the ISO, and what it leaves on an installed node.

    sources or dialogue ──► answers ──┐
                                      ├──► plan ──► install ──► reboot ──► first_boot ──► banner
                      machine ────────┘

`answers`, `plan` and `target` do no I/O. Only `install` and `bootloader` write to disks, and `install` needs a plan.
"""
