/* The guest of the golden VMs: flat 32-bit firmware. It sets up every virtio device, writes to the
 * disks, sends a frame, leaves known values in memory, registers and legacy devices, and halts.
 * vmm-core/src/machine/life/golden_tests.rs expects these values. */
#include <stdint.h>

#define AT(type, address) (*(volatile type *)(address))
#ifdef Q35
#define ECAM 0xb0000000u
#else
#define ECAM 0xe0000000u
#endif
#define RING 16
enum { NET = 1, BLOCK = 2 };
enum { NEXT = 1, WRITE = 2 };

/* The reset vector jumps to the start of the image, in real mode. */
__asm__(".section .entry, \"ax\"\n"
        ".code16\n"
        "begin: cli\n"
        "lgdtl %cs:(pointer - begin)\n"
        "mov %cr0, %eax; or $1, %eax; mov %eax, %cr0\n"
        "ljmpl $8, $flat\n"
        ".code32\n"
        "flat: mov $16, %eax; mov %eax, %ds; mov %eax, %es; mov %eax, %ss\n"
        "mov $0x8000, %esp\n"
        "call run\n"
        "mov $0x51515151, %esi; mov $0xd1d1d1d1, %edi\n"
        "mov $0x3f8, %dx; mov $10, %al; out %al, %dx\n"
        "idle: hlt; jmp idle\n"
        ".balign 8\n"
        "gdt: .quad 0, 0x00cf9b000000ffff, 0x00cf93000000ffff\n"
        "pointer: .word 23; .long gdt\n"
        ".section .reset, \"ax\"\n"
        ".byte 0xe9, 0x0d, 0x00; .fill 13\n"
        ".text\n");

static void out(uint16_t port, uint8_t value) {
    __asm__ volatile("outb %0, %1" : : "a"(value), "Nd"(port));
}

static void fill(uint32_t address, uint32_t bytes, uint32_t seed) {
    for (uint32_t i = 0; i < bytes; i++)
        AT(uint8_t, address + i) = (seed + i) % 251;
}

/* The descriptors of a queue. Its available ring is at +0x400, its used ring at +0x800. */
static uint32_t rings(uint32_t slot, uint32_t queue) {
    return 0x100000 + slot * 0x10000 + queue * 0x1000;
}

static void describe(uint32_t base, uint32_t index, uint32_t address, uint32_t bytes, int flags) {
    AT(uint32_t, base + 16 * index) = address;
    AT(uint32_t, base + 16 * index + 8) = bytes;
    AT(uint16_t, base + 16 * index + 12) = flags;
    AT(uint16_t, base + 16 * index + 14) = index + 1;
}

/* Offers the chain that starts at descriptor 0, and waits for the device. */
static void submit(uint32_t bar, uint32_t base, uint32_t queue) {
    uint16_t count = AT(uint16_t, base + 0x402) + 1;
    AT(uint16_t, base + 0x402) = count;
    AT(uint16_t, bar + 0x3000 + 4 * queue) = queue;
    while (AT(uint16_t, base + 0x802) != count)
        __asm__ volatile("pause");
}

/* Writes 4 KiB. A read-only disk refuses it. */
static void write_disk(uint32_t bar, uint32_t base, uint32_t sector) {
    AT(uint32_t, 0x20000) = 1;
    AT(uint32_t, 0x20008) = sector;
    fill(0x21000, 4096, sector);
    describe(base, 0, 0x20000, 16, NEXT);
    describe(base, 1, 0x21000, 4096, NEXT);
    describe(base, 2, 0x20010, 1, WRITE);
    submit(bar, base, 0);
}

static void set_up(uint32_t slot, uint32_t bar) {
    AT(uint8_t, bar + 0x14) = 3;
    AT(uint32_t, bar + 0x08) = 1;
    AT(uint32_t, bar + 0x0c) = 1; /* VIRTIO_F_VERSION_1 */
    AT(uint8_t, bar + 0x14) = 0xb;
    for (uint32_t queue = 0; queue < AT(uint16_t, bar + 0x12); queue++) {
        AT(uint16_t, bar + 0x16) = queue;
        AT(uint16_t, bar + 0x18) = RING;
        AT(uint16_t, bar + 0x1a) = 1;
        for (uint32_t part = 0; part < 3; part++)
            AT(uint32_t, bar + 0x20 + 8 * part) = rings(slot, queue) + 0x400 * part;
        AT(uint16_t, bar + 0x1c) = 1;
    }
    AT(uint32_t, bar + 0x4010) = 0xfee00000; /* MSI-X vector 1 */
    AT(uint32_t, bar + 0x4018) = 0x40 + slot;
    AT(uint8_t, bar + 0x14) = 0xf;
}

#ifdef Q35
/* Gives each memory BAR 16 MiB, and changes a register of each device that is not virtio. */
static void set_up_pc(void) {
    uint32_t next = 0xc0000000;
    for (uint32_t slot = 1; slot < 30; slot++) {
        uint32_t config = ECAM + (slot << 15), first = next;
        if (AT(uint16_t, config) == 0xffff)
            continue;
        for (uint32_t bar = config + 0x10; bar < config + 0x28; bar += 4) {
            AT(uint32_t, bar) = ~0u;
            uint32_t kind = AT(uint32_t, bar), is_memory = kind && !(kind & 1);
            AT(uint32_t, bar) = is_memory ? next : 0;
            next += is_memory << 24;
            if (is_memory && kind & 4)
                AT(uint32_t, bar += 4) = 0;
        }
        AT(uint16_t, config + 4) = 6;
        uint32_t class = AT(uint16_t, config + 10);
        if (class == 0x0300)
            fill(first, 4096, 35); /* video memory */
        else if (class == 0x0106)
            AT(uint32_t, first + 0x100) = 0x30000; /* AHCI: a port's command list */
        else if (class == 0x0200)
            AT(uint32_t, first + 0x2800) = 0x31000; /* e1000: the receive ring */
        else if (class == 0x0c03)
            AT(uint32_t, first + (AT(uint32_t, first) & 0xff) + 0x30) = 0x32000; /* xHCI: the device contexts */
    }
    out(0x64, 0x60); /* the PS/2 controller's mode */
    out(0x60, 0x47);
}
#endif

void run(void) {
#ifdef Q35
    set_up_pc();
#endif
    for (uint32_t slot = 1; slot < 32; slot++) {
        uint32_t config = ECAM + (slot << 15);
        if (AT(uint16_t, config) != 0x1af4)
            continue;
        uint32_t id = AT(uint16_t, config + 2) - 0x1040, bar = AT(uint32_t, config + 0x10) & ~15u;
        AT(uint16_t, config + 4) = 6; /* memory space, bus master */
        set_up(slot, bar);
        if (id == BLOCK) {
            write_disk(bar, rings(slot, 0), 8);
            write_disk(bar, rings(slot, 0), 6140); /* across two qcow2 clusters */
        } else if (id == NET) {
            fill(0x22000 + 12, 60, 0);
            describe(rings(slot, 1), 0, 0x22000, 12 + 60, 0);
            submit(bar, rings(slot, 1), 1);
        }
    }
    /* A page for each of the four memory files. */
    for (uint32_t span = 8; span < 12; span++)
        fill(span << 21, 4096, span);
    out(0x70, 0x40); /* CMOS */
    out(0x71, 0xc5);
    out(0x3ff, 0x5a); /* the serial port's scratch register */
    for (const char *text = "golden guest ready"; *text; text++)
        out(0x3f8, *text);
}
