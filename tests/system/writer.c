/* A flat 32-bit firmware that writes to its virtio disks, for the tests and the benchmark of backups.
 *
 * By default it takes numbered steps for ever, which writer.py computes too. A step is one request to one of two
 * disks. Its number is then stored in the first sector and printed. After a boot, the guest resumes at that number.
 *
 * With EXTENTS, EXTENT and STRIDE defined (the last two in sectors), each boot instead changes that many extents of one
 * disk, prints the number of the boot, and idles. */
#include <stdint.h>

#define AT(type, address) (*(volatile type *)(address))
#define ECAM 0xe0000000u
#define IDT 0x10000u
#define HEADER 0x20000u
#define COUNTER 0x21000u
#define DATA 0x200000u
#define SEGMENT 8192u /* sectors */
#define COLD_EVERY 50u
enum { READ = 0, WRITE = 1, DISCARD = 11, WRITE_ZEROES = 13 };
enum { NEXT = 1, DEVICE_WRITES = 2 };

/* `sleep` returns at the next timer interrupt. The handler drops its frame, as KVM cannot emulate IRET in this mode. */
__asm__(".section .entry, \"ax\"\n"
        ".code16\n"
        "begin: cli\n"
        "lgdtl %cs:(gdt_pointer - begin)\n"
        "lidtl %cs:(idt_pointer - begin)\n"
        "mov %cr0, %eax; or $1, %eax; mov %eax, %cr0\n"
        "ljmpl $8, $flat\n"
        ".code32\n"
        "flat: mov $16, %eax; mov %eax, %ds; mov %eax, %es; mov %eax, %ss\n"
        "mov $0x8000, %esp\n"
        "call run\n"
        "sleep: sti; hlt; jmp sleep\n"
        "tick: add $12, %esp; ret\n"
        ".balign 8\n"
        "gdt: .quad 0, 0x00cf9b000000ffff, 0x00cf93000000ffff\n"
        "gdt_pointer: .word 23; .long gdt\n"
        "idt_pointer: .word 0x107; .long 0x10000\n"
        ".section .reset, \"ax\"\n"
        ".byte 0xe9, 0x0d, 0x00; .fill 13\n"
        ".text\n");
void sleep(void), tick(void);

struct disk {
    uint32_t bar, ring, sectors;
};

static void out(uint16_t port, uint8_t value) {
    __asm__ volatile("outb %0, %1" : : "a"(value), "Nd"(port));
}

static void fill(uint32_t address, uint32_t words, uint32_t value) {
    __asm__ volatile("rep stosl" : "+D"(address), "+c"(words) : "a"(value) : "memory");
}

static void start_timer(void) {
    AT(uint32_t, IDT + 8 * 32) = 8 << 16 | ((uint32_t)tick & 0xffff);
    AT(uint32_t, IDT + 8 * 32 + 4) = ((uint32_t)tick & 0xffff0000) | 0x8e00;
    out(0x20, 0x11); /* the PIC: vectors from 32, automatic end of interrupt, only the timer */
    out(0x21, 32);
    out(0x21, 4);
    out(0x21, 3);
    out(0x21, 0xfe);
    out(0x43, 0x34); /* the PIT at 200 Hz */
    out(0x40, 5966 & 0xff);
    out(0x40, 5966 >> 8);
}

static void stop_timer(void) {
    out(0x43, 0x30); /* one last interrupt */
    out(0x40, 1);
    out(0x40, 0);
}

static void describe(uint32_t ring, uint32_t index, uint32_t address, uint32_t bytes, int flags) {
    AT(uint32_t, ring + 16 * index) = address;
    AT(uint32_t, ring + 16 * index + 8) = bytes;
    AT(uint16_t, ring + 16 * index + 12) = flags;
    AT(uint16_t, ring + 16 * index + 14) = index + 1;
}

/* Waits for the request to complete. After an I/O error, the guest says so and does nothing more. */
static void request(const struct disk *disk, uint32_t type, uint32_t sector, uint32_t address, uint32_t bytes) {
    AT(uint32_t, HEADER) = type;
    AT(uint32_t, HEADER + 8) = sector;
    describe(disk->ring, 0, HEADER, 16, NEXT);
    describe(disk->ring, 1, address, bytes, type == READ ? NEXT | DEVICE_WRITES : NEXT);
    describe(disk->ring, 2, HEADER + 16, 1, DEVICE_WRITES);
    uint16_t count = AT(uint16_t, disk->ring + 0x402) + 1;
    AT(uint16_t, disk->ring + 0x402) = count;
    AT(uint16_t, disk->bar + 0x3000) = 0;
    do
        sleep();
    while (AT(uint16_t, disk->ring + 0x802) != count);
    if (AT(uint8_t, HEADER + 16) == 0)
        return;
    for (const char *text = "I/O error\n"; *text; text++)
        out(0x3f8, *text);
    for (;;)
        sleep();
}

static struct disk set_up(uint32_t slot) {
    uint32_t config = ECAM + (slot << 15), bar = AT(uint32_t, config + 0x10) & ~15u, ring = 0x100000 + slot * 0x1000;
    fill(ring, 1024, 0);
    AT(uint16_t, config + 4) = 6; /* memory space, bus master */
    AT(uint8_t, bar + 0x14) = 3;
    AT(uint32_t, bar + 0x08) = 0;
    AT(uint32_t, bar + 0x0c) = 1 << 9 | 1 << 13 | 1 << 14; /* flush, discard, write zeroes */
    AT(uint32_t, bar + 0x08) = 1;
    AT(uint32_t, bar + 0x0c) = 1; /* VIRTIO_F_VERSION_1 */
    AT(uint8_t, bar + 0x14) = 0xb;
    AT(uint16_t, bar + 0x16) = 0;
    AT(uint16_t, bar + 0x18) = 16;
    for (uint32_t part = 0; part < 3; part++)
        AT(uint32_t, bar + 0x20 + 8 * part) = ring + 0x400 * part;
    AT(uint16_t, bar + 0x1c) = 1;
    AT(uint8_t, bar + 0x14) = 0xf;
    return (struct disk){bar, ring, AT(uint32_t, bar + 0x2000)};
}

static void finish(const struct disk *disks, uint32_t number) {
    AT(uint32_t, COUNTER) = number;
    request(&disks[0], WRITE, 0, COUNTER, 512);
    out(0x3f8, '<');
    for (int shift = 28; shift >= 0; shift -= 4)
        out(0x3f8, "0123456789abcdef"[number >> shift & 15]);
    out(0x3f8, '>');
    out(0x3f8, '\n');
}

#ifdef EXTENTS
/* One word changes in every 4 KiB, so the data neither compresses nor deduplicates better than before. */
static void work(const struct disk *disks, uint32_t boot) {
    for (uint32_t extent = 0; extent < EXTENTS; extent++) {
        uint32_t sector = extent * STRIDE + boot % (STRIDE / EXTENT) * EXTENT;
        request(&disks[0], READ, sector, DATA, EXTENT * 512);
        for (uint32_t offset = 8; offset < EXTENT * 512; offset += 4096)
            AT(uint32_t, DATA + offset) += 1;
        request(&disks[0], WRITE, sector, DATA, EXTENT * 512);
    }
    finish(disks, boot);
}
#else
static void write(const struct disk *disk, uint32_t sector, uint32_t step) {
    fill(DATA, 1024, step);
    request(disk, WRITE, sector, DATA, 4096);
}

static void erase(const struct disk *disk, uint32_t type, uint32_t sector, uint32_t sectors) {
    fill(DATA, 4, 0);
    AT(uint32_t, DATA) = sector;
    AT(uint32_t, DATA + 8) = sectors;
    request(disk, type, 0, DATA, 16);
}

static void cold_step(const struct disk *disks, uint32_t step) {
    const struct disk *disk = &disks[step / COLD_EVERY % 2];
    uint32_t turn = step / COLD_EVERY / 2, start = (1 + turn * 5 % (disk->sectors / SEGMENT - 1)) * SEGMENT;
    switch (turn % 4) {
    case 0: return write(disk, start + 4099, step);
    case 1: return write(disk, start + SEGMENT - 3, step);
    case 2: return erase(disk, WRITE_ZEROES, start + 5, 30);
    case 3: return erase(disk, DISCARD, start, 2048);
    }
}

static void work(const struct disk *disks, uint32_t step) {
    for (;; step++) {
        if (step % COLD_EVERY)
            write(&disks[step % 2], 1 + step * 37 % 2000, step);
        else
            cold_step(disks, step);
        finish(disks, step);
    }
}
#endif

void run(void) {
    struct disk disks[2];
    start_timer();
    for (uint32_t slot = 1, found = 0; slot < 32 && found < 2; slot++)
        if (AT(uint32_t, ECAM + (slot << 15)) == 0x10421af4)
            disks[found++] = set_up(slot);
    request(&disks[0], READ, 0, COUNTER, 512);
    work(disks, AT(uint32_t, COUNTER) + 1);
    /* In an emulated node, its interrupts would take CPU time from the backup that is measured. */
    stop_timer();
    for (;;)
        sleep();
}
