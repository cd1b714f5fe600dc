/**
 * The forward jumps of the client clock in one visit.
 *
 * A jump is either sleep or a change of the device's clock. Only a change alters the clock's error, which the node's
 * responses reveal. Events from before a change are then moved by it, so that the node's correction restores them.
 */
/** The node ignores a smaller error of the clock. */
export declare const JUMP_MS_MIN = 60000;
export declare class ClockJumps {
    #private;
    /** No event may be sent before {@link measure} has explained a jump. */
    get needsNodeTime(): boolean;
    add(fromMs: number, sizeMs: number): void;
    /** Notes the node's time at a request. Without that time, all jumps count as sleep. */
    measure(sentAtMs: number, nodeMs: number | undefined): void;
    /** Gives an event's JSON the time that it would have if the clock had always had its present error. */
    correct(line: string): string;
}
