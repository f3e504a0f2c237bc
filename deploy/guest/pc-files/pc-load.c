/*
 * Keeps one device of the PC test guest busy, and checks every result.
 *
 * Usage: pc-load NAME KIND [ARGUMENT]
 *
 * It runs in the background until the file /tmp/stop exists. /tmp/NAME.load holds "running STEPS", "stopped STEPS" or
 * "failed STEPS REASON". A shell loop would spend the emulated CPU on starting processes.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/fb.h>
#include <linux/hpet.h>
#include <linux/kd.h>
#include <linux/rtc.h>
#include <pthread.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

enum { BLOCK = 32768, WORDS = BLOCK / 8, WRITERS = 3, BLOCKS_PER_WRITER = 8, ECHO_PORT = 7777 };

static const char *argument;
static int status_file;
static unsigned long steps;
static pthread_mutex_t status_lock = PTHREAD_MUTEX_INITIALIZER;

static void report(const char *state, const char *reason)
{
    char line[128];
    snprintf(line, sizeof line, "%s %lu %-80.80s\n", state, steps, reason);
    if (pwrite(status_file, line, strlen(line), 0) < 0)
        _exit(1);
}

static void check(int holds, const char *what)
{
    char reason[80];
    if (holds)
        return;
    snprintf(reason, sizeof reason, "%s (errno %d)", what, errno);
    pthread_mutex_lock(&status_lock);
    report("failed", reason);
    _exit(1);
}

/* Counts a step and pauses, which leaves the node time to migrate. Returns whether to continue. */
static int step(unsigned pause_ms)
{
    pthread_mutex_lock(&status_lock);
    steps++;
    report("running", "");
    pthread_mutex_unlock(&status_lock);
    usleep(pause_ms * 1000);
    int stop = access("/tmp/stop", F_OK) == 0;
    errno = 0;
    return !stop;
}

static int open_device(const char *path, int flags)
{
    int file = open(path, flags);
    check(file >= 0, "cannot open the device");
    return file;
}

static void fill(uint64_t *block, uint64_t first)
{
    for (int index = 0; index < WORDS; index++)
        block[index] = first + 8 * index;
}

static int matches(const uint64_t *block, uint64_t first)
{
    for (int index = 0; index < WORDS; index++)
        if (block[index] != first + 8 * index)
            return 0;
    return 1;
}

/* Each word holds its round and its offset. A block is verified one round after it was written. */
static void *writer(void *number)
{
    int disk = open_device(argument, O_RDWR | O_DIRECT);
    uint64_t *block = aligned_alloc(4096, BLOCK), turn = 0;
    do {
        uint64_t round = turn / BLOCKS_PER_WRITER + 1;
        uint64_t offset = ((uintptr_t)number * BLOCKS_PER_WRITER + turn++ % BLOCKS_PER_WRITER) * BLOCK;
        if (round > 1) {
            check(pread(disk, block, BLOCK, offset) == BLOCK, "a read failed");
            check(matches(block, (round - 1) << 32 | offset), "a block differs from what was written");
        }
        fill(block, round << 32 | offset);
        check(pwrite(disk, block, BLOCK, offset) == BLOCK, "a write failed");
        check(turn % BLOCKS_PER_WRITER || fdatasync(disk) == 0, "a flush failed");
    } while (step(400));
    return NULL;
}

static void disk(void)
{
    pthread_t threads[WRITERS];
    for (uintptr_t number = 0; number < WRITERS; number++)
        check(pthread_create(&threads[number], NULL, writer, (void *)number) == 0, "cannot start a thread");
    for (int number = 0; number < WRITERS; number++)
        pthread_join(threads[number], NULL);
}

/* Each word of the disc's first MiB holds its offset. */
static void disc(void)
{
    int drive = open_device(argument, O_RDONLY | O_DIRECT);
    uint64_t *block = aligned_alloc(4096, BLOCK);
    do {
        uint64_t offset = steps * BLOCK % (1 << 20);
        check(pread(drive, block, BLOCK, offset) == BLOCK, "a read failed");
        check(matches(block, offset), "a block differs from the image");
    } while (step(200));
}

/* One TCP connection to an echo server. */
static void echo(void)
{
    static uint64_t block[WORDS];
    struct sockaddr_in server = {AF_INET, htons(ECHO_PORT), {inet_addr(argument)}, {0}};
    int stream = socket(AF_INET, SOCK_STREAM, 0);
    signal(SIGPIPE, SIG_IGN);
    check(connect(stream, (struct sockaddr *)&server, sizeof server) == 0, "cannot connect");
    do {
        fill(block, steps << 32);
        check(write(stream, block, BLOCK) == BLOCK, "cannot send");
        memset(block, 0, BLOCK);
        check(recv(stream, block, BLOCK, MSG_WAITALL) == BLOCK, "the connection ended");
        check(matches(block, steps << 32), "the echo differs");
    } while (step(200));
}

/* Step N paints line N, modulo the height, in a colour that follows from N. */
static void screen(void)
{
    struct fb_var_screeninfo mode;
    struct fb_fix_screeninfo layout;
    int frame = open_device("/dev/fb0", O_RDWR);
    check(ioctl(open_device("/dev/tty0", O_RDWR), KDSETMODE, KD_GRAPHICS) == 0, "cannot stop the text console");
    check(!ioctl(frame, FBIOGET_VSCREENINFO, &mode) && !ioctl(frame, FBIOGET_FSCREENINFO, &layout), "no video mode");
    /*
     * /dev/fb0 is a shadow copy, and Linux 6.1 loses the end of a line if it copies while the writer is stalled.
     * So paint video memory itself, which needs iomem=relaxed, after the console's last copy.
     */
    int video = open_device("/sys/class/graphics/fb0/device/resource0", O_RDWR);
    char *pixels = mmap(NULL, layout.line_length * mode.yres, PROT_READ | PROT_WRITE, MAP_SHARED, video, 0);
    check(mode.bits_per_pixel == 32 && pixels != MAP_FAILED, "cannot map video memory");
    sleep(2);
    do {
        uint32_t *line = (uint32_t *)(pixels + steps % mode.yres * layout.line_length);
        for (unsigned x = 0; x < mode.xres; x++)
            line[x] = (steps + 1) * 0x9e3779 & 0xffffff;
    } while (step(100));
}

static void interrupts(int device)
{
    unsigned long count;
    do
        check(read(device, &count, sizeof count) == sizeof count, "cannot wait for an interrupt");
    while (step(0));
}

static void rtc(void)
{
    int device = open_device("/dev/rtc0", O_RDONLY);
    check(ioctl(device, RTC_UIE_ON, 0) == 0, "cannot enable the interrupt");
    interrupts(device);
}

static void hpet(void)
{
    /* Each open takes a comparator. Linux assumes that the first two use the legacy route, which this HPET lacks. */
    open_device("/dev/hpet", O_RDONLY);
    open_device("/dev/hpet", O_RDONLY);
    int device = open_device("/dev/hpet", O_RDONLY);
    check(!ioctl(device, HPET_IRQFREQ, 4) && !ioctl(device, HPET_IE_ON, 0), "cannot enable the interrupt");
    interrupts(device);
}

/* The clock source never goes back, and never leaps by a minute. */
static void monotonic(void)
{
    int64_t before = 0;
    do {
        struct timespec time;
        clock_gettime(CLOCK_MONOTONIC_RAW, &time);
        int64_t now = time.tv_sec * 1000000000LL + time.tv_nsec;
        check(now > before, "the clock stood still or went back");
        check(!before || now - before < 60000000000LL, "the clock leapt");
        before = now;
    } while (step(100));
}

/* Resets PCR 16, then extends it by 32 zero bytes in each step. */
static void tpm(void)
{
#define PCR_16_WITH_EMPTY_PASSWORD 0, 0, 0, 16, 0, 0, 0, 9, 0x40, 0, 0, 9, 0, 0, 0, 0, 0
    static const uint8_t reset[27] = {0x80, 2, 0, 0, 0, 27, 0, 0, 1, 0x3d, PCR_16_WITH_EMPTY_PASSWORD};
    static const uint8_t extend[65] = {0x80, 2, 0, 0, 0, 65, 0, 0, 1, 0x82, PCR_16_WITH_EMPTY_PASSWORD, 0, 0, 0, 1, 0, 0x0b};
    int device = open_device("/dev/tpmrm0", O_RDWR);
    const uint8_t *command = reset;
    do {
        uint8_t answer[64];
        check(write(device, command, command[5]) == command[5], "cannot send a command");
        check(read(device, answer, sizeof answer) >= 10 && !memcmp(answer + 6, "\0\0\0", 4), "a command failed");
    } while (command == reset ? (command = extend, 1) : step(200));
}

int main(int count, char **words)
{
    static const struct {
        const char *name;
        void (*run)(void);
    } kinds[] = {{"disk", disk}, {"disc", disc}, {"echo", echo}, {"screen", screen},
                 {"rtc", rtc}, {"hpet", hpet}, {"clock", monotonic}, {"tpm", tpm}};
    char path[64];
    for (size_t index = 0; count >= 3 && index < sizeof kinds / sizeof *kinds; index++) {
        if (strcmp(words[2], kinds[index].name))
            continue;
        argument = count > 3 ? words[3] : "";
        snprintf(path, sizeof path, "/tmp/%s.load", words[1]);
        status_file = open(path, O_WRONLY | O_CREAT | O_TRUNC, 0644);
        report("running", "");
        check(daemon(0, 0) == 0, "cannot detach");
        kinds[index].run();
        report("stopped", "");
        return 0;
    }
    fputs("usage: pc-load NAME disk|disc|echo|screen|rtc|hpet|clock|tpm [DEVICE|ADDRESS]\n", stderr);
    return 2;
}
